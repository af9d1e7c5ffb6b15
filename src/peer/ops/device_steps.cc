// See device_steps.h.
#include "peer/ops/device_steps.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "kernel/checked.h"
#include "kernel/quantize.h"
#include "kernel/reduce.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

using op::Span;

DeviceSteps::DeviceSteps(ReduceRequest &request, BufferPool &pool, bool saves)
    : request_(request), work_(request.device), queue_(work_->queue()), pool_(pool), saves_(saves) {
    work_->use();
}

// ---------------------------------------------------------------------------------------------------------------- continuing --

void DeviceSteps::then(Done done) {
    steps_.push_back({queue_.mark(), std::exchange(uses_, {}), std::move(done)});
    call_back();
}

/// The receive buffer has been written by the work queued last. With a stream, its later work finds the values, so this member
/// continues at once.
void DeviceSteps::written(const Done &done) {
    if (!work_->ordered()) return then(done);
    then({});
    if (done) done();
}

void DeviceSteps::call_back() {
    if (steps_.empty() || std::exchange(called_back_, true)) return;
    queue_.call([self = weak_from_this(), post = work_->post()] {
        post([self] {
            const auto steps = self.lock();
            if (!steps) return;
            steps->called_back_ = false;
            steps->look();
        });
    });
}

/// Returns the number of steps that were done.
Result<std::size_t> DeviceSteps::run() {
    std::size_t done = 0;
    for (; !steps_.empty(); ++done) {
        const auto passed = queue_.passed(steps_.front().end);
        if (!passed) return passed.error();
        if (!*passed) break;
        const Step step = std::move(steps_.front());
        steps_.pop_front();
        if (step.done) step.done();
    }
    return done;
}

void DeviceSteps::look() {
    if (cancelled_ || steps_.empty()) return;
    const auto done = run();
    if (done) call_back();
    if (!advanced || (done && *done == 0)) return;
    advanced(done ? Status() : Status(done.error()));
}

void DeviceSteps::finish() {
    while (!steps_.empty()) {
        if (!queue_.drain() || !run()) return;
    }
}

void DeviceSteps::cancel() {
    cancelled_ = true;
    work_->keep(std::exchange(uses_, {}));
    for (Step &step : steps_)
        work_->keep(std::move(step.uses));
    steps_.clear();
}

// -------------------------------------------------------------------------------------------------------------------- memory --

Buffer DeviceSteps::room(std::size_t bytes) {
    Buffer pinned = work_->pinned().get(bytes);
    return pinned ? pinned : pool_.get(bytes);
}

Buffer DeviceSteps::room_to_receive(const wire::FrameHeader &header) {
    const bool combined_on_host = on_host() && header.kind != wire::FrameKind::gather_chunk;
    return combined_on_host || work_->pinned().crowded() ? pool_.get(header.bytes) : room(header.bytes);
}

Buffer DeviceSteps::parked(const Buffer &chunk, std::size_t bytes) {
    if (!work_->pinned().crowded() || !work_->pinned().holds(chunk.get())) return chunk;
    Buffer copy = pool_.get(bytes);
    std::memcpy(copy.get(), chunk.get(), bytes);
    return copy;
}

std::size_t DeviceSteps::packed_bytes(std::size_t elements) const {
    return kernel::packed_bytes(request_.spec.quantization, request_.spec.type, elements);
}

std::size_t DeviceSteps::sum_bytes(std::size_t elements) const {
    return elements * op::size_of(op::accumulator(request_.spec.type, request_.spec.op));
}

/// Only pinned memory can be kept, so a copy from or to ordinary memory must end here. It has ended already unless it waits
/// behind an audit.
void DeviceSteps::use(const Buffer &memory) {
    if (work_->pinned().holds(memory.get()))
        uses_.push_back(memory);
    else
        static_cast<void>(queue_.drain());  // the next mark reports a failure
}

void DeviceSteps::to_device(std::byte *to, const Buffer &from, std::size_t bytes) {
    Buffer source = from;
    if (!work_->pinned().holds(from.get())) {
        if (Buffer pinned = work_->pinned().get(bytes)) {
            std::memcpy(pinned.get(), from.get(), bytes);
            source = std::move(pinned);
        }
    }
    queue_.copy(to, source.get(), bytes);
    use(source);
    request_.device_copied += bytes;
}

void DeviceSteps::to_host(const Buffer &to, const std::byte *from, std::size_t bytes) {
    queue_.copy(to.get(), from, bytes);
    use(to);
    request_.device_copied += bytes;
}

void DeviceSteps::read(const std::byte *from, std::size_t bytes, const Ready &ready) {
    const Buffer chunk = room(bytes);
    to_host(chunk, from, bytes);
    then([ready, chunk] { ready(chunk); });
}

void DeviceSteps::save(Span span) {
    if (!saves_ || !request_.overwrites(span)) return;
    work_->save(request_.in_bytes(span.begin - request_.overwritten().begin), request_.in_bytes(span.count));
}

/// Returns this member's input to a chunk after save(), in memory that the result does not overwrite.
const std::byte *DeviceSteps::input_apart(Span span) {
    const std::byte *input = request_.input(span.begin);
    if (!request_.in_place()) return input;
    if (saves_) return work_->saved(request_.in_bytes(span.begin - request_.overwritten().begin));
    std::byte *const copy = request_.expendable ? const_cast<std::byte *>(work_->saved(0)) : work_->sum();
    queue_.copy(copy, input, request_.in_bytes(span.count));
    return copy;
}

// --------------------------------------------------------------------------------------------------------------------- steps --

void DeviceSteps::contribute(Span span, const Ready &ready) {
    const auto &spec = request_.spec;
    const std::byte *const input = request_.input(span.begin);
    std::byte *const output = spec.combines() ? nullptr : request_.output(span.begin);
    if (!spec.quantized()) {
        if (output && !request_.in_place()) queue_.copy(output, input, request_.in_bytes(span.count));
        if (ready) read(input, request_.in_bytes(span.count), ready);
        return;
    }
    queue_.quantize_input(spec.quantization, spec.type, work_->received(), input, span.count, request_.feedback(span.begin));
    if (output) {
        save(span);
        queue_.dequantize_output(spec.quantization, spec.type, output, work_->received(), span.count);
    }
    if (ready) read(work_->received(), packed_bytes(span.count), ready);
}

void DeviceSteps::combine(Span span, bool first, const Buffer &partial, const Ready &ready) {
    const auto &spec = request_.spec;
    const std::size_t bytes = first ? request_.in_bytes(span.count) : sum_bytes(span.count);
    const kernel::Combine how{spec.type, spec.op, first, true};
    if (on_host()) {
        return read_input(span, [this, how, span, bytes, partial, ready](const Buffer &own) {
            const bool fits = bytes == sum_bytes(span.count);  // else elements would overwrite others that have not been read
            const Buffer result = fits ? partial : pool_.get(sum_bytes(span.count));
            kernel::combine(how, result.get(), partial.get(), own.get(), span.count);
            ready(result);
        });
    }
    const std::byte *const input = request_.input(span.begin);
    if (spec.quantized()) {
        to_device(work_->received(), partial, packed_bytes(span.count));
        queue_.requantize(spec.quantization, spec.type, spec.op, work_->received(), input, span.count,
                          request_.feedback(span.begin));
        return read(work_->received(), packed_bytes(span.count), ready);
    }
    to_device(work_->received(), partial, bytes);
    queue_.combine(how, work_->sum(), work_->received(), input, span.count);
    read(work_->sum(), sum_bytes(span.count), ready);
}

void DeviceSteps::complete(Span span, bool first, const Buffer &partial, const Ready &ready, const Done &done) {
    const auto &spec = request_.spec;
    const kernel::Combine how{spec.type, spec.op, first, true};
    if (on_host()) {
        return read_input(span, [this, how, span, partial, ready, done](const Buffer &own) {
            const Buffer final = room(request_.in_bytes(span.count));
            (void)kernel::combine_and_finish_checked(how, final.get(), partial.get(), own.get(), span.count, request_.world);
            if (ready) ready(final);
            write(span, final, done);
        });
    }
    save(span);
    std::byte *const output = request_.output(span.begin);
    if (spec.quantized()) {
        to_device(work_->received(), partial, packed_bytes(span.count));
        queue_.requantize_final(spec.quantization, spec.type, spec.op, work_->received(), input_apart(span), output, span.count,
                                request_.world, request_.feedback(span.begin));
        return send_and_finish(work_->received(), packed_bytes(span.count), ready, done);
    }
    to_device(work_->received(), partial, first ? request_.in_bytes(span.count) : sum_bytes(span.count));
    queue_.combine(how, work_->sum(), work_->received(), request_.input(span.begin), span.count);
    queue_.finish(spec.type, spec.op, output, work_->sum(), span.count, request_.world);
    send_and_finish(output, request_.in_bytes(span.count), ready, done);
}

void DeviceSteps::complete(Span span, const std::vector<Buffer> &others, const Ready &ready, const Done &done) {
    const auto &spec = request_.spec;
    if (on_host()) {
        return read_input(span, [this, span, others, ready, done](const Buffer &own) {
            std::vector<const std::byte *> inputs;
            for (const Buffer &other : others)
                inputs.push_back(other.get());
            inputs.push_back(own.get());
            const Buffer final = room(request_.in_bytes(span.count));
            combine_in_order(request_.spec, inputs, span.count, final.get(), pool_);
            if (ready) ready(final);
            write(span, final, done);
        });
    }
    save(span);
    const auto how = spec.quantization;
    std::byte *const sum = work_->sum(), *const received = work_->received(), *const output = request_.output(span.begin);
    const std::size_t bytes = spec.quantized() ? packed_bytes(span.count) : request_.in_bytes(span.count);
    for (std::size_t i = 0; i < others.size(); ++i) {
        to_device(received, others[i], bytes);
        if (spec.quantized() && i == 0)
            queue_.dequantize(how, spec.type, sum, received, span.count);
        else if (spec.quantized())
            queue_.dequantize_combine(how, kernel::compute_type(spec.type), spec.op, sum, received, sum, span.count);
        else if (i == 0)
            queue_.widen(spec.type, spec.op, sum, received, span.count);
        else
            queue_.combine({spec.type, spec.op, false, true}, sum, sum, received, span.count);
    }
    if (spec.quantized()) {
        queue_.finish_one_hop(how, spec.type, spec.op, received, sum, input_apart(span), output, span.count, request_.world,
                              request_.feedback(span.begin));
        return send_and_finish(received, bytes, ready, done);
    }
    queue_.combine({spec.type, spec.op, false, true}, sum, sum, request_.input(span.begin), span.count);
    queue_.finish(spec.type, spec.op, output, sum, span.count, request_.world);
    send_and_finish(output, bytes, ready, done);
}

/// The final values are written. Copies them to the host if others receive them.
void DeviceSteps::send_and_finish(const std::byte *from, std::size_t bytes, const Ready &ready, const Done &done) {
    if (!ready) return then(done);
    read(from, bytes, [ready, done](const Buffer &chunk) {
        ready(chunk);
        if (done) done();
    });
}

/// Writes final values that the host has computed or received.
void DeviceSteps::write(Span span, const Buffer &final, const Done &done) {
    save(span);
    to_device(request_.output(span.begin), final, request_.in_bytes(span.count));
    written(done);
}

void DeviceSteps::store(Span span, const Buffer &chunk, bool packed, const Done &done) {
    if (!packed) return write(span, chunk, done);
    save(span);
    to_device(work_->received(), chunk, packed_bytes(span.count));
    queue_.dequantize_output(request_.spec.quantization, request_.spec.type, request_.output(span.begin), work_->received(),
                             span.count);
    written(done);
}

void DeviceSteps::keep_input(Span span) {
    if (!request_.in_place()) queue_.copy(request_.output(span.begin), request_.input(span.begin), request_.in_bytes(span.count));
    if (request_.residual) keep_residual(span);
}

void DeviceSteps::keep_residual(Span span) {
    const kernel::Feedback feedback = request_.feedback(span.begin);
    queue_.copy(feedback.lost, feedback.residual, span.count * request_.residual->element_bytes());
}

void DeviceSteps::read_residual(Span span, const Ready &ready) {
    const auto *const from = static_cast<const std::byte *>(request_.feedback(span.begin).residual);
    read(from, span.count * request_.residual->element_bytes(), ready);
}

void DeviceSteps::write_residual(Span span, const Buffer &lost) {
    to_device(static_cast<std::byte *>(request_.feedback(span.begin).lost), lost,
              span.count * request_.residual->element_bytes());
    then({});
}

}  // namespace pccl::peer
