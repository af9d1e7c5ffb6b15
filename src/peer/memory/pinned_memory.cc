// See pinned_memory.h.
#include "peer/memory/pinned_memory.h"

#include <algorithm>

namespace pccl::peer {

Status PinnedMemory::open(device::Driver &driver) {
    const std::lock_guard lock(state_->mutex);
    if (state_->block) return {};
    auto block = driver.allocate_pinned(state_->bytes);
    if (!block) {
        return Error{block.error().code, "cannot allocate the pinned memory of this communicator: " + block.error().what +
                                             " A smaller `pinned_bytes` in pcclCommConfig_t needs less"};
    }
    state_->block = std::move(*block);
    state_->free.emplace(0, state_->bytes);
    return {};
}

Buffer PinnedMemory::get(std::size_t bytes) {
    const std::size_t size = (std::max<std::size_t>(bytes, 1) + kGranularity - 1) / kGranularity * kGranularity;
    const std::lock_guard lock(state_->mutex);
    const auto found = std::ranges::find_if(state_->free, [&](const auto &range) { return range.second >= size; });
    if (found == state_->free.end()) return nullptr;
    const auto [offset, room] = *found;
    state_->free.erase(found);
    if (room > size) state_->free.emplace(offset + size, room - size);
    state_->in_use += size;
    return Buffer(state_->block.get() + offset,
                  [state = state_, offset = offset, size](std::byte *) { state->put(offset, size); });
}

void PinnedMemory::State::put(std::size_t offset, std::size_t size) {
    const std::lock_guard lock(mutex);
    in_use -= size;
    auto next = free.lower_bound(offset);
    if (next != free.end() && offset + size == next->first) {
        size += next->second;
        next = free.erase(next);
    }
    if (next != free.begin()) {
        const auto before = std::prev(next);
        if (before->first + before->second == offset) {
            before->second += size;
            return;
        }
    }
    free.emplace(offset, size);
}

bool PinnedMemory::crowded() const {
    const std::lock_guard lock(state_->mutex);
    return state_->in_use > state_->bytes / 2;
}

bool PinnedMemory::holds(const void *address) const {
    const std::lock_guard lock(state_->mutex);
    const auto *at = static_cast<const std::byte *>(address);
    return state_->block && at >= state_->block.get() && at < state_->block.get() + state_->bytes;
}

}  // namespace pccl::peer
