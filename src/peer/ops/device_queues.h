// The queues in which a communicator's operations use devices. Any thread.
//
// Each operation has a queue for itself, so the failure of a queue ends one operation only. Queues are reused, because making one
// takes longer than a small operation.
#pragma once

#include <cstddef>
#include <memory>
#include <mutex>
#include <vector>

#include "base/result.h"
#include "collective/ring_plan.h"
#include "device/device.h"
#include "peer/memory/pinned_memory.h"
#include "peer/ops/io_post.h"

namespace pccl::peer {

/// A queue and two pieces of memory of its device, which the work of the queue uses in turn.
struct DeviceQueue {
    /// The largest chunk of any plan, in each of its forms.
    static constexpr std::size_t kWorkBytes = 4 * collective::RingPlan::kMaxChunk;

    int device = 0;
    device::Memory received;               ///< for a chunk as it travels
    device::Memory sum;                    ///< for a chunk of the accumulator or compute type
    std::unique_ptr<device::Queue> queue;  ///< the last member, because its work uses the others until it is destroyed
};

class DeviceQueues {
public:
    /// Memory that queued work still uses.
    using Kept = std::vector<std::shared_ptr<const void>>;

    DeviceQueues(PinnedMemory pinned, IoPost post) : pinned_(std::move(pinned)), post_(std::move(post)) {}

    /// Returns a queue without work. Error: there is no driver for the device, or no memory.
    Result<std::shared_ptr<DeviceQueue>> take(int device);
    /// `kept` is freed by a later take() that finds the work done.
    void give_back(std::shared_ptr<DeviceQueue> queue, Kept kept);
    /// Waits until no queue has work. Nothing is posted to the I/O thread afterwards.
    void close();

    PinnedMemory &pinned() { return pinned_; }
    const IoPost &post() const { return post_; }

private:
    struct Idle {
        Kept kept;
        std::shared_ptr<DeviceQueue> queue;
        device::Mark end;  ///< of its work
    };
    std::shared_ptr<DeviceQueue> take_idle(int device);

    PinnedMemory pinned_;
    IoPost post_;
    std::mutex mutex_;
    std::vector<Idle> idle_;
    std::vector<std::weak_ptr<DeviceQueue>> all_;
};

}  // namespace pccl::peer
