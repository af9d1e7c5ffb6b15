// See device_work.h.
#include "peer/ops/device_work.h"

#include <algorithm>

#include "device/allocation.h"
namespace pccl::peer {

Status DeviceWork::begin(const std::shared_ptr<DeviceQueues> &queues, Residuals &residuals, Tag tag, ReduceRequest &request) {
    // Stream 2 is that of the calling thread, and another thread can await the operation.
    if (reinterpret_cast<std::uintptr_t>(request.use.stream) == 2) request.use.ordered = false;
    auto queue = queues->take(request.use.place.device);
    if (!queue) return queue.error();
    const std::shared_ptr<DeviceWork> work(new DeviceWork(queues, *queue, request.use));
    const auto &spec = request.spec;
    // By default the host adds plain data, because a kernel for each chunk waits behind all other kernels of the device.
    request.reduced_on_device =
        spec.quantized() || (spec.combines() && spec.type < op::Type::i4 && request.use.reduce_on == ReduceOn::device);
    PCCL_TRY(work->begin_undo(request));
    if (spec.error_feedback && !request.residual) PCCL_TRY(work->begin_feedback(residuals, tag, request));
    if (request.use.stream) work->queue().wait_for(request.use.stream);
    if (request.check_finite) PCCL_TRY(work->check_finite(request));
    work->input_ = work->queue().mark();
    request.device = work;
    return {};
}

DeviceWork::~DeviceWork() { leave(); }

Result<device::Memory> DeviceWork::allocate(std::size_t bytes, const char *what_for) {
    auto memory = device::allocate(queue_->device, bytes);
    if (memory) return memory;
    return Error{memory.error().code, "no memory for " + std::string(what_for) + ": " + memory.error().what};
}

Status DeviceWork::begin_undo(const ReduceRequest &request) {
    op::Span span = request.overwritten();
    // An expendable input is copied one chunk at a time, and only for the kernels that quantize.
    if (request.expendable) span.count = request.spec.quantized() ? std::min<std::size_t>(span.count, wire::kMaxChunkBytes) : 0;
    if (span.count == 0) return {};
    auto memory =
        allocate(request.in_bytes(span.count), "the copy of the input that an in-place operation overwrites. A separate "
                                               "recvbuff needs none");
    if (!memory) return memory.error();
    undo_ = std::move(*memory);
    buffer_ = request.output(span.begin);
    return {};
}

/// The residual stays on the device between operations.
Status DeviceWork::begin_feedback(Residuals &residuals, Tag tag, ReduceRequest &request) {
    const auto &spec = request.spec;
    request.residual = residuals.of(tag, spec.count, spec.type, request.use.place);
    Residual &residual = *request.residual;
    constexpr const char *kWhatFor = "the residual of error feedback. Without options->error_feedback none is needed";
    if (!residual.now()) {
        auto first = allocate(residual.bytes(), kWhatFor);
        if (!first) return first.error();
        fill_with_zeros(first->get(), residual.bytes());
        PCCL_TRY(queue().drain());  // the next operation can have another queue
        residual.replace(std::move(*first));
    }
    request.next_residual = residual.take_spare();
    if (request.next_residual.get()) return {};
    auto next = allocate(residual.bytes(), kWhatFor);
    if (!next) return next.error();
    request.next_residual = std::move(*next);
    return {};
}

/// Writes the beginning from the host, and doubles it on the device.
void DeviceWork::fill_with_zeros(std::byte *to, std::size_t bytes) {
    static constexpr std::byte kZeros[4096] = {};
    std::size_t done = std::min(bytes, sizeof kZeros);
    queue().copy(to, kZeros, done);
    while (done < bytes) {
        const std::size_t next = std::min(done, bytes - done);
        queue().copy(to + done, to, next);
        done += next;
    }
}

/// The caller waits for the check, because the operation must fail at all members before any data is sent.
Status DeviceWork::check_finite(ReduceRequest &request) {
    const op::Span inputs = request.inputs();
    std::uint64_t first = inputs.count;
    queue().first_not_finite(reinterpret_cast<std::uint64_t *>(received()), request.spec.type, request.input(inputs.begin),
                             inputs.count);
    queue().copy(&first, received(), sizeof first);
    PCCL_TRY(queue().drain());
    if (first < inputs.count) request.refusal = refusal_of(first);
    return {};
}

void DeviceWork::save(std::size_t offset, std::size_t bytes) {
    queue().copy(undo_.get() + offset, buffer_ + offset, bytes);
    saved_.push_back({offset, bytes});
}

void DeviceWork::put_back() {
    for (const op::Span &range : saved_)
        queue().copy(buffer_ + range.begin, undo_.get() + range.begin, range.count);
    saved_.clear();
}

void DeviceWork::keep(DeviceQueues::Kept used) {
    kept_.insert(kept_.end(), std::make_move_iterator(used.begin()), std::make_move_iterator(used.end()));
}

Status DeviceWork::end(ReduceRequest &request, bool committed) {
    if (!used_) {  // its queue can still wait for the caller's stream
        undo_ = nullptr;
        leave();
        return {};
    }
    Status done;
    if (!committed) put_back();
    if (!committed || !use_.ordered) {
        done = queue().drain();
        undo_ = nullptr;
        kept_.clear();
    }
    if (!committed) request.next_residual = {};  // freed here, because the I/O thread must not wait for the device
    if (use_.ordered) {
        queue().release_to(use_.stream);
        // An audit of the last steps can have failed since the commit.
        if (const auto sound = queue().passed(input_); done && !sound) done = sound.error();
    }
    leave();
    return done;
}

/// Returns the queue. Memory that its work may still use goes with it.
void DeviceWork::leave() {
    if (!queue_) return;
    if (undo_) kept_.push_back(std::move(undo_));
    queues_->give_back(std::move(queue_), std::move(kept_));
    undo_ = nullptr;
    kept_.clear();
}

}  // namespace pccl::peer
