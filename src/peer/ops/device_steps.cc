// See device_steps.h.
#include "peer/ops/device_steps.h"

#include <algorithm>
#include <cstring>
#include <utility>

namespace pccl::peer {

using op::Span;

DeviceSteps::DeviceSteps(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules)
    : ChunkSteps(request, pool, owner, rules), work_(std::static_pointer_cast<DeviceWork>(request.device)),
      queue_(work_->queue()), saves_(!finals_stay_ && !request.expendable), was_on_device_(request.reduced_on_device) {
    if (rules.adds_on_host) request.reduced_on_device = false;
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

void DeviceSteps::post_look(const IoPost &post, const std::weak_ptr<DeviceSteps> &self) {
    post([self] {
        const auto steps = self.lock();
        if (!steps) return;
        steps->called_back_ = false;
        steps->look();
    });
}

void DeviceSteps::call_back() {
    if (steps_.empty() || std::exchange(called_back_, true)) return;
    queue_.call([self = weak_from_this(), post = work_->post()] { post_look(post, self); });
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
    if (cancelled_ || (steps_.empty() && unlaunched_.empty())) return;
    const auto done = run();
    const bool launches = done && steps_.empty() && !unlaunched_.empty();
    if (launches) launch_all();
    if (done) call_back();
    if (!advanced || (done && *done == 0 && !launches)) return;
    advanced(done ? Status() : Status(done.error()));
}

void DeviceSteps::drain() {
    launch_all();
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
    unlaunched_.clear();
}

void DeviceSteps::put_back(const std::function<bool(std::size_t chunk)> & /*stays*/) {
    request_.reduced_on_device = was_on_device_;
    work_->put_back();
}

// -------------------------------------------------------------------------------------------------------------------- memory --

/// Returns host memory for data from or to the device. It is pinned unless no pinned memory is free.
Buffer DeviceSteps::room(std::size_t bytes) {
    Buffer pinned = work_->pinned().get(bytes);
    return pinned ? pinned : pool_.get(bytes);
}

Intake DeviceSteps::room_to_receive(std::size_t bytes, bool goes_to_device) {
    return Intake::take(goes_to_device && !work_->pinned().crowded() ? room(bytes) : pool_.get(bytes));
}

/// Returns the chunk in memory where it can wait for the network.
Buffer DeviceSteps::parked(const Buffer &chunk, std::size_t bytes) {
    if (!work_->pinned().crowded() || !work_->pinned().holds(chunk.get())) return chunk;
    Buffer copy = pool_.get(bytes);
    std::memcpy(copy.get(), chunk.get(), bytes);
    return copy;
}

Payload DeviceSteps::sealed(Span span, Form form, const Buffer &chunk, Receivers to) {
    const std::size_t size = bytes_of(form, span.count);
    const Buffer kept = parked(chunk, size);
    return payload(span, form, kept.get(), kept, to.count > 0 ? checksum(kept.get(), size, to.guarded) : 0);
}

/// Only pinned memory can be kept, so a copy from or to ordinary memory must end here.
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

/// The memory has the bytes when the next step continues.
Buffer DeviceSteps::to_host(const std::byte *from, std::size_t bytes) {
    Buffer to = room(bytes);
    queue_.copy(to.get(), from, bytes);
    use(to);
    request_.device_copied += bytes;
    return to;
}

void DeviceSteps::read_and_send(Span span, Form form, const std::byte *from, Receivers to, const Send &send, const Done &done) {
    then([=, this, chunk = to.count > 0 ? to_host(from, bytes_of(form, span.count)) : nullptr] {
        if (chunk) send(sealed(span, form, chunk, to));
        if (done) done();
    });
}

/// Writes final values that the host has computed or received.
void DeviceSteps::write(Span span, const Buffer &final, const Done &done) {
    save(span);
    to_device(request_.output(span.begin), final, request_.in_bytes(span.count));
    written(done);
}

void DeviceSteps::save(Span span) {
    if (!saves_ || !request_.overwrites(span)) return;
    work_->save(request_.in_bytes(span.begin - request_.overwritten().begin), request_.in_bytes(span.count));
}

/// Returns this member's input to a chunk after save(), in memory that the result does not overwrite.
const std::byte *DeviceSteps::input_apart(Span span) {
    const std::byte *input = request_.input(span.begin);
    if (!request_.in_place()) return input;
    std::byte *const copy = work_->saved(request_.expendable ? 0 : request_.in_bytes(span.begin - request_.overwritten().begin));
    if (!saves_) queue_.copy(copy, input, request_.in_bytes(span.count));
    return copy;
}

// --------------------------------------------------------------------------------------------------------------------- steps --

void DeviceSteps::start(Chunk chunk, Form form, Receivers to, const Send &send) {
    const Span span = chunk.span;
    const std::byte *const input = request_.input(span.begin);
    if (!rules_.rounds_inputs) keep_residual(span);
    if (form == Form::plain) {
        if (only_gathers() && !request_.in_place())
            queue_.copy(request_.output(span.begin), input, request_.in_bytes(span.count));
        return read_and_send(span, form, input, to, send);
    }
    launch_later({PackedStep::Kind::begin, span, nullptr, to, send, {}});
    if (to.count == 0) launch_all();  // The operation is committed, and ends now.
}

/// Reads this member's input if it is an operand, and its residual if the step `rounds`. The host then computes.
void DeviceSteps::add_on_host(Span span, Operands operands, bool rounds, Compute compute) {
    for (Operand &operand : operands) {
        if (!operand.bytes) operand.bytes = to_host(request_.input(span.begin), request_.in_bytes(span.count));
    }
    const kernel::Feedback feedback = rounds ? request_.feedback(span.begin) : kernel::Feedback{};
    const std::size_t size = feedback ? span.count * request_.residual->element_bytes() : 0;
    const Buffer residual = feedback ? to_host(static_cast<const std::byte *>(feedback.residual), size) : nullptr;
    then([=, this, operands = std::move(operands), compute = std::move(compute)] {
        const Buffer lost = feedback ? pool_.get(size) : nullptr;
        compute(operands, {residual.get(), lost.get(), feedback.decay});
        if (!lost) return;
        to_device(static_cast<std::byte *>(feedback.lost), lost, size);
        then({});
    });
}

/// Leaves the sum in DeviceWork::sum(). This member's input is the last operand. It is left out if the others are packed.
void DeviceSteps::add_on_device(Span span, const Operands &operands) {
    const auto &how = spec();
    std::byte *const sum = work_->sum();
    std::byte *const received = work_->received().data();
    for (std::size_t i = 0; i + 1 < operands.size(); ++i) {
        to_device(received, operands[i].bytes, bytes_of(operands[i].form, span.count));
        if (how.quantized() && i == 0)
            queue_.dequantize(how.quantization, how.type, sum, received, span.count);
        else if (how.quantized())
            queue_.dequantize_combine(how.quantization, kernel::compute_type(how.type), how.op, sum, received, sum, span.count);
        else if (i > 0)
            queue_.combine({how.type, how.op, false, true}, sum, sum, received, span.count);
        else if (operands.size() > 2)
            queue_.widen(how.type, how.op, sum, received, span.count);
    }
    if (how.quantized()) return;
    const bool has_sum = operands.size() > 2;
    queue_.combine({how.type, how.op, !has_sum && operands.front().form == Form::plain, true}, sum, has_sum ? sum : received,
                   request_.input(span.begin), span.count);
}

bool DeviceSteps::add_and_forward(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send) {
    const Span span = chunk.span;
    if (form != Form::packed) {
        add_and_forward(chunk, {{partial.keep, form}, {nullptr, Form::plain, true}}, Form::wide, to, send);
        return true;
    }
    launch_later({PackedStep::Kind::hop, span, partial.keep, to, send, {}});
    return true;
}

void DeviceSteps::add_and_forward(Chunk chunk, Operands operands, Form form, Receivers to, const Send &send) {
    const Span span = chunk.span;
    if (request_.reduced_on_device) {
        add_on_device(span, operands);
        return read_and_send(span, form, work_->sum(), to, send);
    }
    if (form == Form::wide) keep_residual(span);
    add_on_host(span, std::move(operands), form == Form::packed, [=, this](const Operands &all, kernel::Feedback feedback) {
        const Buffer sum = pool_.get(bytes_of(form, span.count));
        sums_.add(span, all, form, sum.get(), feedback);
        send(sealed(span, form, sum, to));
    });
}

bool DeviceSteps::finish(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send, const Done &done) {
    const Span span = chunk.span;
    if (form != Form::packed) {
        finish(chunk, {{partial.keep, form}, {nullptr, Form::plain, true}}, {to, {}}, send, done);
        return true;
    }
    launch_later({PackedStep::Kind::end, span, partial.keep, to, send, done});
    return true;
}

void DeviceSteps::finish(Chunk chunk, Operands operands, const Onward &onward, const Send &send, const Done &done) {
    const Span span = chunk.span;
    if (!request_.reduced_on_device) {
        const Buffer packed = Sums::packed_result(operands);
        return add_on_host(span, std::move(operands), packed != nullptr,
                           [=, this](const Operands &all, kernel::Feedback feedback) {
                               const Buffer final = room(request_.in_bytes(span.count));
                               sums_.finish(span, all, final.get(), feedback);
                               if (onward.packed.count > 0) send(sealed(span, Form::packed, packed, onward.packed));
                               if (onward.plain.count > 0) send(sealed(span, Form::plain, final, onward.plain));
                               write(span, final, done);
                           });
    }
    save(span);
    add_on_device(span, operands);
    std::byte *const output = request_.output(span.begin);
    if (!spec().quantized()) {
        queue_.finish(spec().type, spec().op, output, work_->sum(), span.count, request_.world);
        return read_and_send(span, Form::plain, output, onward.plain, send, done);
    }
    queue_.finish_one_hop(spec().quantization, spec().type, spec().op, work_->received().data(), work_->sum(), input_apart(span),
                          output, span.count, request_.world, request_.feedback(span.begin));
    read_and_send(span, Form::packed, work_->received().data(), onward.packed, send, done);
}

void DeviceSteps::store_and_forward(Chunk chunk, const Arrival &final, Form form, const Onward &onward, const Send &send,
                                    const Done &done) {
    const Span span = chunk.span;
    if (form == Form::packed && onward.plain.count > 0) {
        const Buffer plain = room(request_.in_bytes(span.count));
        kernel::dequantize_output(spec().quantization, spec().type, plain.get(), final.bytes, span.count);
        send(sealed(span, Form::plain, plain, onward.plain));
        return write(span, plain, done);
    }
    if (onward.plain.count + onward.packed.count > 0) {
        const Buffer kept = parked(final.keep, final.header.bytes);
        Payload next = payload(span, form, kept.get(), kept, final.header.checksum);
        next.frame.packed = final.compressed;
        send(std::move(next));
    }
    if (form == Form::plain) return write(span, final.keep, done);
    launch_later({PackedStep::Kind::store, span, final.keep, {}, {}, done});
}

void DeviceSteps::forward_result(Chunk chunk, Receivers to, const Send &send) {
    read_and_send(chunk.span, Form::plain, request_.result(chunk.span.begin), to, send);
}

void DeviceSteps::keep_input(Span span) {
    if (!request_.in_place()) queue_.copy(request_.output(span.begin), request_.input(span.begin), request_.in_bytes(span.count));
    keep_residual(span);
}

void DeviceSteps::keep_part(Span from, Span to, const Done &done) {
    queue_.copy(request_.output(to.begin), request_.input(from.begin), request_.in_bytes(to.count));
    written(done);
}

void DeviceSteps::keep_residual(Span span) {
    if (const kernel::Feedback feedback = request_.feedback(span.begin))
        queue_.copy(feedback.lost, feedback.residual, span.count * request_.residual->element_bytes());
}

}  // namespace pccl::peer
