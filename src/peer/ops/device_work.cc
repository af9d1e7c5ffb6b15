// See device_work.h.
#include "peer/ops/device_work.h"

#include <algorithm>
#include <bit>

#include "collective/ring_plan.h"
#include "device/allocation.h"

namespace pccl::peer {

Result<std::shared_ptr<DeviceWork>> DeviceWork::make(const std::shared_ptr<DeviceQueues> &queues,
                                                     const std::shared_ptr<device::Queue> &queue, Residuals &residuals, Tag tag,
                                                     ReduceRequest &request) {
    std::shared_ptr<DeviceWork> work(new DeviceWork(queues, queue, request.use));
    PCCL_TRY(queues->pinned().open(*device::driver()));
    if (request.reduced_on_device || request.check_finite) PCCL_TRY(work->begin_rooms(request));
    PCCL_TRY(work->begin_undo(request));
    if (request.spec.error_feedback && !request.residual) PCCL_TRY(work->begin_feedback(residuals, tag, request));
    return work;
}

/// The sizes are powers of two, so that the driver can give the memory to calls of similar sizes again.
Status DeviceWork::begin_rooms(const ReduceRequest &request) {
    // This is the largest chunk of any plan, in each of its forms.
    constexpr std::size_t kChunkBytes = 4 * collective::RingPlan::kMaxChunk;
    constexpr std::size_t kMostBytesOfElement = 16;
    const std::size_t count = std::max<std::size_t>({request.spec.count, request.inputs().count, request.outputs().count});
    const std::size_t all = std::bit_ceil((count + op::kMaxScaleBlock) * kMostBytesOfElement);
    const std::size_t received = std::min(all, request.spec.quantized() ? 3 * kChunkBytes : kChunkBytes);
    const auto memory = allocate(received + std::min(all, kChunkBytes), "the chunks of an operation");
    if (!memory) return memory.error();
    kept_.push_back(*memory);
    received_ = {memory->get(), received};
    return {};
}

Result<device::Memory> DeviceWork::allocate(std::size_t bytes, const char *what_for) {
    auto memory = device::allocate(use_.place.device, bytes);
    if (memory) return memory;
    return Error{memory.error().code, "no memory for " + std::string(what_for) + ": " + memory.error().what};
}

Status DeviceWork::begin_undo(const ReduceRequest &request) {
    op::Span span = request.overwritten();
    // An expendable input is copied for one launch at a time, and only for the kernels that quantize.
    if (request.expendable) span.count = request.spec.quantized() ? std::min(span.count, kMostElements) : 0;
    if (span.count == 0) return {};
    auto memory =
        allocate(request.in_bytes(span.count), "the copy of the input that an in-place operation overwrites. A separate "
                                               "recvbuff needs none");
    if (!memory) return memory.error();
    kept_.push_back(*memory);
    undo_ = memory->get();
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

Result<std::size_t> DeviceWork::first_not_finite(const ReduceRequest &request) {
    const op::Span inputs = request.inputs();
    std::uint64_t first = inputs.count;
    queue().first_not_finite(reinterpret_cast<std::uint64_t *>(sum()), request.spec.type, request.input(inputs.begin),
                             inputs.count);
    queue().copy(&first, sum(), sizeof first);
    PCCL_TRY(queue().drain());
    return static_cast<std::size_t>(first);
}

void DeviceWork::save(std::size_t offset, std::size_t bytes) {
    queue().copy(undo_ + offset, buffer_ + offset, bytes);
    saved_.push_back({offset, bytes});
}

void DeviceWork::put_back() {
    for (const op::Span &range : saved_)
        queue().copy(buffer_ + range.begin, undo_ + range.begin, range.count);
    saved_.clear();
}

void DeviceWork::keep(DeviceQueues::Kept used) {
    kept_.insert(kept_.end(), std::make_move_iterator(used.begin()), std::make_move_iterator(used.end()));
}

}  // namespace pccl::peer
