// See device_queues.h.
#include "peer/ops/device_queues.h"

#include <algorithm>
#include <utility>

#include "device/copy.h"

namespace pccl::peer {

Result<std::shared_ptr<device::Queue>> DeviceQueues::take(int device) {
    free_done();
    if (auto idle = take_idle(device)) return idle;
    auto queue = device::make_queue({device});
    if (!queue) return queue.error();
    std::shared_ptr<device::Queue> made = std::move(*queue);
    const std::lock_guard lock(mutex_);
    std::erase_if(all_, [](const auto &known) { return known.expired(); });
    all_.push_back(made);
    return made;
}

void DeviceQueues::free_done() {
    std::vector<Kept> freed;  // without the lock, because the driver can take long
    const std::lock_guard lock(mutex_);
    for (Idle &idle : idle_) {
        if (idle.kept.empty()) continue;
        if (const auto passed = idle.queue->passed(idle.end); passed && *passed) freed.push_back(std::exchange(idle.kept, {}));
    }
}

/// Returns null if no queue of that device is idle. Frees queues that have failed.
std::shared_ptr<device::Queue> DeviceQueues::take_idle(int device) {
    std::vector<Idle> freed;
    const std::lock_guard lock(mutex_);
    for (std::size_t i = idle_.size(); i-- > 0;) {
        const auto passed = idle_[i].queue->passed(idle_[i].end);
        if (passed && (!*passed || idle_[i].device != device)) continue;
        freed.push_back(std::move(idle_[i]));
        idle_.erase(idle_.begin() + static_cast<std::ptrdiff_t>(i));
        if (passed) return freed.back().queue;
    }
    return nullptr;
}

void DeviceQueues::give_back(int device, std::shared_ptr<device::Queue> queue, Kept kept) {
    const device::Mark end = queue->mark();
    const std::lock_guard lock(mutex_);
    idle_.push_back({std::move(kept), device, std::move(queue), end});
}

void DeviceQueues::close() {
    post_.close();
    std::vector<std::shared_ptr<device::Queue>> open;
    {
        const std::lock_guard lock(mutex_);
        for (const auto &known : all_) {
            if (auto queue = known.lock()) open.push_back(std::move(queue));
        }
    }
    for (const auto &queue : open)
        (void)queue->drain();  // a failed queue has no work
}

}  // namespace pccl::peer
