// See device_queues.h.
#include "peer/ops/device_queues.h"

#include <algorithm>
#include <cstring>

#include "base/log.h"
#include "base/time.h"
#include "device/allocation.h"
#include "device/check/first_use.h"
#include "device/copy.h"
#include "kernel/reduce.h"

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

// ------------------------------------------------------------------------------------------------------------ the faster one --

namespace {

constexpr std::size_t kMeasured = std::size_t{512} << 10;  ///< bytes of a chunk
constexpr std::size_t kElements = kMeasured / sizeof(float);
constexpr int kRounds = 8;

template <class Round> Duration time_of(Round &&round) {
    round();  // the first one also allocates and loads
    const Time begin = monotonic_now();
    for (int i = 0; i < kRounds; ++i)
        round();
    return monotonic_now() - begin;
}

bool measure(DeviceQueue &at, PinnedMemory &pinned) {
    const Buffer chunk = pinned.get(kMeasured), own = pinned.get(kMeasured);
    const auto unaudited = device::driver()->make_queue(at.device);  // audits would count as the device's time
    if (!chunk || !own || !unaudited) return false;
    std::memset(chunk.get(), 0, kMeasured);
    const kernel::Combine how{op::Type::f32, op::Op::sum, true, true};
    at.queue->combine(how, at.sum.get(), at.received.get(), at.sum.get(), kElements);  // with a limit, if this length is new
    if (!at.queue->drain() || !device::kernel_fault(at.device).empty()) return false;
    device::Queue &queue = **unaudited;
    const Duration host = time_of([&] {
        queue.copy(own.get(), at.sum.get(), kMeasured);
        (void)queue.drain();
        kernel::combine(how, chunk.get(), chunk.get(), own.get(), kElements);
    });
    const Duration device = time_of([&] {
        queue.copy(at.received.get(), chunk.get(), kMeasured);
        queue.combine(how, at.sum.get(), at.received.get(), at.sum.get(), kElements);
        queue.copy(chunk.get(), at.sum.get(), kMeasured);
        (void)queue.drain();
    });
    PCCL_LOG_INFO("sums of device memory: the host takes %s for %d chunks, the device %s", to_string(host).c_str(), kRounds,
                  to_string(device).c_str());
    return device < host;
}

}  // namespace

bool device_combines_faster(DeviceQueue &queue, PinnedMemory &pinned) {
    static const bool faster = measure(queue, pinned);
    return faster;
}

}  // namespace pccl::peer
