// The work of one operation on the memory of a device: its queue, and the copy of the input that an in-place operation
// overwrites.
//
// The caller's thread makes it before the operation is posted and ends it after the operation has ended. In between it belongs to
// the I/O thread, where DeviceSteps uses it. All work of an operation is in one queue, so each step finds the results of the
// steps before it, even after a repair.
#pragma once

#include <cstddef>
#include <memory>
#include <string>
#include <vector>

#include "op/span.h"
#include "peer/ops/device_queues.h"
#include "peer/ops/request.h"

namespace pccl::peer {

class DeviceWork {
public:
    /// Prepares the operation: sets `device`, `residual` with its next memory, and `reduced_on_device` of the request, and checks
    /// the input if the caller wants it. Error: no driver, or no memory; nothing was changed.
    static Status begin(const std::shared_ptr<DeviceQueues> &queues, Residuals &residuals, Tag tag, ReduceRequest &request);
    ~DeviceWork();

    /// True if the stream that produces the input has got there. Until then the operation is not posted, so that all work in
    /// the queue ends soon. Error: the device has failed.
    Result<bool> input_ready() { return queue().passed(input_); }
    /// Calls `then` on a thread of the driver when the input is ready.
    void when_input_ready(std::function<void()> then) { queue().call(std::move(then)); }

    // On the I/O thread.
    device::Queue &queue() { return *queue_->queue; }
    std::byte *received() const { return queue_->received.get(); }
    std::byte *sum() const { return queue_->sum.get(); }
    PinnedMemory &pinned() { return queues_->pinned(); }
    const IoPost &post() const { return queues_->post(); }
    bool ordered() const { return use_.ordered; }
    /// Copies a range of the buffer that is about to be overwritten. Offsets are in bytes, from the first overwritten element.
    void save(std::size_t offset, std::size_t bytes);
    const std::byte *saved(std::size_t offset) const { return undo_.get() + offset; }
    /// Copies all saved ranges back.
    void put_back();
    /// Keeps memory that queued work uses until the work is done.
    void keep(DeviceQueues::Kept used);

    /// The operation begins to use the buffers.
    void use() { used_ = true; }

    /// Ends the operation on the caller's thread. Afterwards no work uses the buffers, except that with `ordered` the last copies
    /// of a committed operation can still run. Without a commit, overwritten input is restored. Error: the device has failed, and
    /// buffers that it has overwritten in place are not restored.
    Status end(ReduceRequest &request, bool committed);

private:
    DeviceWork(std::shared_ptr<DeviceQueues> queues, std::shared_ptr<DeviceQueue> queue, const DeviceUse &use)
        : queues_(std::move(queues)), queue_(std::move(queue)), use_(use) {}
    Status begin_undo(const ReduceRequest &request);
    Status begin_feedback(Residuals &residuals, Tag tag, ReduceRequest &request);
    Status check_finite(ReduceRequest &request);
    void fill_with_zeros(std::byte *to, std::size_t bytes);
    Result<device::Memory> allocate(std::size_t bytes, const char *what_for);
    void leave();

    const std::shared_ptr<DeviceQueues> queues_;
    std::shared_ptr<DeviceQueue> queue_;  ///< null after end()
    const DeviceUse use_;
    device::Mark input_ = 0;
    bool used_ = false;
    std::byte *buffer_ = nullptr;  ///< the first element that an in-place operation overwrites
    device::Memory undo_;          ///< as many bytes
    std::vector<op::Span> saved_;  ///< byte ranges
    DeviceQueues::Kept kept_;
};

}  // namespace pccl::peer
