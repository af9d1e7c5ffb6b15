// See operation.h.
#include "peer/ops/operation.h"

#include "kernel/hash.h"
#include "kernel/quantize.h"
#include "kernel/reduce.h"
#include "kernel/rounding.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

wire::Bytes encode(const op::OperationSpec &spec) {
    wire::Bytes bytes;
    bytes.reserve(kMaxOpeningBytes);
    wire::Writer write(bytes);
    write(spec);
    return bytes;
}

std::uint64_t hash_of(const op::OperationSpec &spec) {
    struct Known {
        op::OperationSpec spec;
        std::uint64_t hash = 0;
    };
    thread_local std::array<Known, 8> recent;  // programs repeat a few calls
    for (const Known &known : recent) {
        if (known.hash != 0 && known.spec == spec) return known.hash;
    }
    const wire::Bytes bytes = encode(spec);
    std::shift_right(recent.begin(), recent.end(), 1);
    recent.front() = {spec, kernel::checksum(bytes.data(), bytes.size())};
    return recent.front().hash;
}

void combine_in_order(const op::OperationSpec &spec, const std::vector<const std::byte *> &inputs, std::size_t count,
                      std::byte *final, BufferPool &pool) {
    const Buffer sum = pool.get(count * op::size_of(op::accumulator(spec.type, spec.op)));
    kernel::widen(spec.type, spec.op, sum.get(), inputs.front(), count);
    for (std::size_t i = 1; i < inputs.size(); ++i)
        kernel::combine({spec.type, spec.op, false, true}, sum.get(), sum.get(), inputs[i], count);
    kernel::finish(spec.type, spec.op, final, sum.get(), count, static_cast<std::uint32_t>(inputs.size()));
}

Operation::~Operation() {
    if (device_) device_->cancel();
}

void Operation::use_device(BufferPool &pool, bool saves) {
    if (request_.device) device_ = std::make_shared<DeviceSteps>(request_, pool, saves && !request_.expendable);
}

void Operation::suspend_for_repair() {
    if (request_.device)
        request_.device->put_back();
    else
        request_.undo.put_back();
    request_.finals.clear();
}

void Operation::start_over() {
    if (device_) device_->finish();
    Operation::suspend_for_repair();
}

const std::byte *Operation::input_of(op::Span span, Buffer &held, BufferPool &pool) const {
    if (!request_.makes_input()) return request_.input(span.begin);
    held = pool.get(request_.in_bytes(span.count));
    request_.streams->read(span, reinterpret_cast<float *>(held.get()));
    return held.get();
}

void Operation::round_streamed(op::Rounding step, op::Span span, std::byte *packed) const {
    alignas(64) float made[kernel::kRoundedPiece], lost[kernel::kRoundedPiece];
    for (std::size_t i = 0; i < span.count; i += kernel::kRoundedPiece) {
        const op::Span piece{span.begin + i, std::min(kernel::kRoundedPiece, span.count - i)};
        std::byte *const at = packed + kernel::packed_bytes(spec().quantization, spec().type, i);
        if (request_.makes_input()) request_.streams->read(piece, made);
        const void *const own = request_.makes_input() ? static_cast<const void *>(made) : request_.input(piece.begin);
        kernel::Feedback feedback = request_.feedback(piece.begin);
        if (feedback && request_.streams->will_round_again(step, piece, step == op::Rounding::start ? nullptr : at))
            feedback.lost = lost;
        kernel::round_piece(step, spec().quantization, spec().op, at, own, piece.count, request_.world, feedback);
    }
}

const std::byte *Operation::store_packed(op::Span span, const std::byte *packed) const {
    if (request_.streams) return request_.streams->arrived_packed(span, packed);
    kernel::dequantize_output(spec().quantization, spec().type, request_.output(span.begin), packed, span.count);
    return nullptr;
}

void Operation::copy_input(BufferPool &pool, const std::function<void(const Buffer &)> &ready) {
    if (device_) return device_->read_input({0, spec().count}, ready);
    Buffer input;
    if (request_.makes_input()) {
        input_of({0, spec().count}, input, pool);
    } else {
        input = pool.get(request_.bytes());
        request_.send.copy_to(input.get(), 0, request_.bytes());
    }
    ready(input);
}

void Operation::place_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const {
    frame.header.bytes = static_cast<std::uint32_t>(bytes);
    frame.planes = planes(spec().type);
    frame.keep = quantized() || request_.makes_input() ? pool.get(bytes) : nullptr;
    frame.payload = frame.keep ? frame.keep.get() : request_.input(span.begin);
    frame.owner = frame.keep ? nullptr : this;
}

/// Returns the checksum of the payload. `room` is null if that is the input itself. Any thread.
std::uint64_t Operation::make_own(op::Span span, std::byte *room, std::size_t bytes, wire::FrameKind kind) const {
    if (!room) return checksum(request_.input(span.begin), bytes, kind);
    if (!quantized())
        request_.streams->read(span, reinterpret_cast<float *>(room));
    else if (request_.streams)
        round_streamed(op::Rounding::start, span, room);
    else
        kernel::quantize_input(spec().quantization, spec().type, room, request_.input(span.begin), span.count,
                               request_.feedback(span.begin));
    return checksum(room, bytes, kind);
}

void Operation::fill_from_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const {
    place_own(frame, span, bytes, pool);
    work.here([&] { frame.header.checksum = make_own(span, frame.keep.get(), bytes, frame.header.kind); });
}

void Operation::plan_from_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const {
    if (!work.defers()) return fill_from_own(frame, span, bytes, pool);
    place_own(frame, span, bytes, pool);
    frame.owner = this;
    frame.make = [this, span, room = frame.keep.get(), bytes, kind = frame.header.kind] {
        return make_own(span, room, bytes, kind);
    };
}

void Operation::store_own_chunk(const OutFrame &frame, op::Span span) {
    if (quantized()) {
        if (request_.overwrites(span)) request_.save(span);
        kernel::dequantize_output(spec().quantization, spec().type, request_.output(span.begin), frame.payload, span.count);
    } else if (!request_.in_place()) {
        request_.store(span, frame.payload);
    }
}

void Operation::store_received(op::Span span, const std::byte *payload) {
    if (quantized())
        kernel::dequantize_output(spec().quantization, spec().type, request_.output(span.begin), payload, span.count);
    else if (payload != request_.output(span.begin))
        request_.store(span, payload);  // it arrived before the operation was posted
}

}  // namespace pccl::peer
