// See device_queues.h.
#include "peer/ops/device_queues.h"

#include <algorithm>

#include "device/allocation.h"
#include "device/copy.h"

namespace pccl::peer {

Result<std::shared_ptr<DeviceQueue>> DeviceQueues::take(int device) {
    if (auto idle = take_idle(device)) return idle;
    auto queue = device::make_queue({device}, device::AuditsWait::in_background);
    if (!queue) return queue.error();
    PCCL_TRY(pinned_.open(*device::driver()));
    auto made = std::make_shared<DeviceQueue>();
    made->device = device;
    made->queue = std::move(*queue);
    for (device::Memory *memory : {&made->received, &made->sum}) {
        auto allocated = device::allocate(device, DeviceQueue::kWorkBytes);
        if (!allocated) return allocated.error();
        *memory = std::move(*allocated);
    }
    const std::lock_guard lock(mutex_);
    std::erase_if(all_, [](const auto &known) { return known.expired(); });
    all_.push_back(made);
    return made;
}

/// Returns null if no queue of that device is idle. Frees memory whose work is done, and queues that have failed.
std::shared_ptr<DeviceQueue> DeviceQueues::take_idle(int device) {
    std::vector<Idle> freed;  // without the lock, because the driver can take long
    const std::lock_guard lock(mutex_);
    std::shared_ptr<DeviceQueue> found;
    for (std::size_t i = 0; i < idle_.size();) {
        Idle &idle = idle_[i];
        const auto passed = idle.queue->queue->passed(idle.end);
        const bool done = passed && *passed;
        if (done) freed.push_back({std::move(idle.kept), nullptr, 0});
        if (done && !found && idle.queue->device == device) found = std::move(idle.queue);
        if (!passed) freed.push_back(std::move(idle));
        if (passed && idle.queue)
            ++i;
        else
            idle_.erase(idle_.begin() + static_cast<std::ptrdiff_t>(i));
    }
    return found;
}

void DeviceQueues::give_back(std::shared_ptr<DeviceQueue> queue, Kept kept) {
    const device::Mark end = queue->queue->mark();
    const std::lock_guard lock(mutex_);
    idle_.push_back({std::move(kept), std::move(queue), end});
}

void DeviceQueues::close() {
    post_.close();
    std::vector<std::shared_ptr<DeviceQueue>> open;
    {
        const std::lock_guard lock(mutex_);
        for (const auto &known : all_) {
            if (auto queue = known.lock()) open.push_back(std::move(queue));
        }
    }
    for (const auto &queue : open)
        (void)queue->queue->drain();  // a failed queue has no work
}

}  // namespace pccl::peer
