// See mirror_memory.h.
#include "peer/memory/mirror_memory.h"

#include <algorithm>
#include <bit>

#include "base/resources.h"

namespace pccl::peer {

/// A block's size is a power of two, so that calls of growing sizes leave few small blocks behind.
Buffer MirrorMemory::get(std::size_t bytes, device::Driver &driver) {
    constexpr std::size_t kLeastBlock = std::size_t{16} << 20U;
    // The system cannot reclaim pinned pages, and a machine can have a process for each of eight GPUs.
    constexpr std::size_t kPartsOfHost = 16;
    const std::lock_guard lock(mutex_);
    for (PinnedMemory &block : blocks_) {
        if (Buffer found = block.get(bytes)) return found;
    }
    const std::size_t room = (limit_ - pinned_bytes_) / PinnedMemory::kGranularity * PinnedMemory::kGranularity;
    if (room == 0 || bytes > room) return nullptr;
    const std::size_t size = std::min(std::bit_ceil(std::max(bytes, kLeastBlock)), room);
    const auto available = available_memory();
    if (available && pinned_bytes_ + size > (*available + pinned_bytes_) / kPartsOfHost) return nullptr;
    PinnedMemory block(size);
    if (!block.open(driver)) return nullptr;
    pinned_bytes_ += size;
    return blocks_.emplace_back(std::move(block)).get(bytes);
}

}  // namespace pccl::peer
