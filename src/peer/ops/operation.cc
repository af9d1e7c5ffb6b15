// See operation.h.
#include "peer/ops/operation.h"

#include "kernel/hash.h"
#include "kernel/quantize.h"
#include "kernel/reduce.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

std::uint64_t hash_of(const op::OperationSpec &spec) {
    wire::Bytes bytes;
    wire::Writer write(bytes);
    write(spec);
    return kernel::checksum(bytes.data(), bytes.size());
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
    if (request_.device) device_ = std::make_shared<DeviceSteps>(request_, pool, saves);
}

void Operation::suspend_for_repair() {
    if (request_.device)
        request_.device->put_back();
    else if (request_.in_place())
        request_.undo.put_back();
    request_.finals.clear();
}

void Operation::copy_input(BufferPool &pool, const std::function<void(const Buffer &)> &ready) {
    if (device_) return device_->read_input({0, spec().count}, ready);
    const Buffer input = pool.get(request_.bytes());
    request_.send.copy_to(input.get(), 0, request_.bytes());
    ready(input);
}

void Operation::fill_from_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const {
    frame.header.bytes = static_cast<std::uint32_t>(bytes);
    frame.planes = planes(spec().type);
    const std::byte *mine = request_.input(span.begin);
    if (quantized()) {
        frame.keep = pool.get(bytes);
        kernel::quantize_input(spec().quantization, spec().type, frame.keep.get(), mine, span.count,
                               request_.feedback(span.begin));
        frame.payload = frame.keep.get();
    } else {
        frame.payload = mine;
        frame.owner = this;
    }
    frame.header.checksum = checksum(frame.payload, bytes);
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
