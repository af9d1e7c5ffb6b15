// The part of an operation that concerns the caller's buffers on a device: the wait for its input, and its end.
//
// There are two bodies. A HostMirror copies the buffers to the host as a whole, and DeviceWork serves steps on single chunks.
// The caller's thread makes the object before the operation is posted, and ends it after the operation has ended. In between it
// belongs to the I/O thread.
#pragma once

#include <functional>
#include <memory>

#include "peer/ops/device_queues.h"
#include "peer/ops/request.h"

namespace pccl::peer {

class DeviceCall {
public:
    /// Prepares the operation, and sets `device` of the request. Error: no driver, or no memory; nothing was changed.
    static Status begin(const std::shared_ptr<DeviceQueues> &queues, Residuals &residuals, Tag tag, ReduceRequest &request);
    DeviceCall(const DeviceCall &) = delete;
    DeviceCall &operator=(const DeviceCall &) = delete;
    virtual ~DeviceCall() { leave(); }

    /// Returns whether the operation can be posted, because the stream that produces its input has got there. Nothing is queued
    /// before that, so all work in the queue ends soon. A failed device counts as ready, and sets the request's `device_failure`.
    bool is_ready(ReduceRequest &request);
    /// As is_ready(), but first waits a moment for work that takes less time than a change of thread.
    bool gets_ready(ReduceRequest &request);
    /// Calls `then` on a thread of the driver whenever is_ready() must be called again.
    void notify(std::function<void()> then);

    /// The group has committed the operation.
    virtual void commit() {}
    /// Ends the operation on the caller's thread. Afterwards no work uses the buffers, except that with DeviceUse::ordered the
    /// last copies of a committed operation can still run. Without a commit, overwritten input is restored. Error: the device has
    /// failed, and buffers that it has overwritten in place are not restored.
    Status end(ReduceRequest &request, bool committed);

    device::Queue &queue() { return *queue_; }
    /// The queue gets work that uses the caller's buffers.
    void use() { is_used_ = true; }

protected:
    DeviceCall(std::shared_ptr<DeviceQueues> queues, std::shared_ptr<device::Queue> queue, const DeviceUse &use)
        : queues_(std::move(queues)), use_(use), queue_(std::move(queue)) {}

    /// Queues the work that must end before the operation is posted, when the input is there. Returns false if there is none.
    virtual bool fetch() { return false; }
    /// Returns the index of the first input element that is not finite, or their number. The input is there.
    virtual Result<std::size_t> first_not_finite(const ReduceRequest &request) = 0;
    /// Queues the copies that restore overwritten input.
    virtual void put_back() {}

    const std::shared_ptr<DeviceQueues> queues_;
    const DeviceUse use_;
    /// This memory lasts until the queue's work is done.
    DeviceQueues::Kept kept_;

private:
    Status await_input(ReduceRequest &request);
    void leave();

    /// It is null after end().
    std::shared_ptr<device::Queue> queue_;
    device::Mark input_ = 0;
    std::function<void()> notify_;
    bool has_input_ = false;
    bool is_used_ = false;
};

}  // namespace pccl::peer
