// The queues in which a communicator's operations use devices, and their pinned memory. Any thread.
//
// Each operation has a queue for itself, so the failure of a queue ends one operation only. Queues are reused, because making one
// takes longer than a small operation. An idle queue holds no memory of its device.
#pragma once

#include <cstddef>
#include <memory>
#include <mutex>
#include <vector>

#include "base/result.h"
#include "device/device.h"
#include "peer/memory/mirror_memory.h"
#include "peer/ops/io_post.h"

namespace pccl::peer {

class DeviceQueues {
public:
    /// Memory that queued work still uses.
    using Kept = std::vector<std::shared_ptr<const void>>;

    /// `chunks` is for data that cross the bus in chunks, and `mirror_bytes` is the limit for whole buffers.
    DeviceQueues(PinnedMemory chunks, std::size_t mirror_bytes, IoPost post)
        : pinned_(std::move(chunks)), mirrors_(mirror_bytes), post_(std::move(post)) {}

    /// Returns a queue without work. Error: there is no driver for the device, or no memory.
    Result<std::shared_ptr<device::Queue>> take(int device);
    /// `kept` is freed by a later take() or free_done() that finds the work done.
    void give_back(int device, std::shared_ptr<device::Queue> queue, Kept kept);
    /// Frees the memory of work that is done. It does not wait for a device.
    void free_done();
    /// Waits until no queue has work. Nothing is posted to the I/O thread afterwards.
    void close();

    PinnedMemory &pinned() { return pinned_; }
    MirrorMemory &mirrors() { return mirrors_; }
    const IoPost &post() const { return post_; }

private:
    struct Idle {
        Kept kept;
        int device = 0;
        /// It comes after `kept`, because its destructor waits for its work.
        std::shared_ptr<device::Queue> queue;
        device::Mark end = 0;
    };
    std::shared_ptr<device::Queue> take_idle(int device);

    PinnedMemory pinned_;
    MirrorMemory mirrors_;
    IoPost post_;
    std::mutex mutex_;
    std::vector<Idle> idle_;
    std::vector<std::weak_ptr<device::Queue>> all_;
};

}  // namespace pccl::peer
