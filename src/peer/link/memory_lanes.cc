// See memory_lanes.h.
#include "peer/link/memory_lanes.h"

#include <algorithm>
#include <utility>

#include "peer/link/lane.h"

namespace pccl::peer {
namespace {

/// Tells the processor that this thread waits for memory that another core writes.
void pause() {
#if defined(__x86_64__) || defined(__i386__)
    __builtin_ia32_pause();
#elif defined(__aarch64__)
    asm volatile("yield");
#endif
}

}  // namespace

asio::execution_context::id MemoryLanes::id;

bool MemoryLanes::poll() {
    std::erase(lanes_, nullptr);
    bool moved = false;
    for (std::size_t i = 0; i < lanes_.size(); ++i) {  // a lane can add and remove others
        if (lanes_[i]) moved = lanes_[i]->poll() || moved;
    }
    return moved;
}

bool MemoryLanes::poll_for_a_moment() {
    constexpr int kLooks = 30;
    for (int look = 0; look < kLooks && !lanes_.empty(); ++look) {
        if (poll()) return true;
        pause();
    }
    return false;
}

bool MemoryLanes::sleep() {
    awake_ = false;
    return std::ranges::all_of(lanes_, [](Lane *lane) { return !lane || lane->sleep(); });
}

void MemoryLanes::wake() {
    if (std::exchange(awake_, true)) return;
    for (Lane *const lane : lanes_) {
        if (lane) lane->wake();
    }
}

}  // namespace pccl::peer
