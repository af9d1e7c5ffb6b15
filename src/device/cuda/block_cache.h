// Keeps freed blocks of memory for the next request of their size. Any thread.
//
// A block is kept if one of its size has been freed before, so what is allocated once goes back to CUDA. A block that the last
// kIdleRequests requests have not wanted goes back too. A framework cannot take the kept memory back, so it has a small limit.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <mutex>
#include <set>
#include <utility>

namespace pccl::device::cuda {

class BlockCache {
public:
    explicit BlockCache(std::function<void(std::byte *)> release) : release_(std::move(release)) {}

    /// Null: none is kept.
    std::byte *take(std::size_t bytes) {
        const std::lock_guard lock(mutex_);
        ++requests_;
        std::byte *found = nullptr;
        blocks_.remove_if([&](const Block &block) {
            const bool fits = !found && block.bytes == bytes, idle = requests_ - block.since > kIdleRequests;
            if (fits) found = block.first;
            if (!fits && idle) release_(block.first);
            if (fits || idle) kept_bytes_ -= block.bytes;
            return fits || idle;
        });
        return found;
    }

    void give_back(std::byte *first, std::size_t bytes) noexcept {
        const std::lock_guard lock(mutex_);
        try {
            if (freed_sizes_.size() > kIdleRequests) freed_sizes_.clear();
            if (bytes <= kMostBytes && !freed_sizes_.insert(bytes).second) {
                blocks_.push_front({first, bytes, requests_});
                for (kept_bytes_ += bytes; kept_bytes_ > kMostBytes; blocks_.pop_back()) {
                    kept_bytes_ -= blocks_.back().bytes;
                    release_(blocks_.back().first);
                }
                return;
            }
        } catch (const std::bad_alloc &) {  // NOLINT(bugprone-empty-catch): it is not kept
        }
        release_(first);
    }

    void clear() {
        const std::lock_guard lock(mutex_);
        for (const Block &block : std::exchange(blocks_, {}))
            release_(block.first);
        freed_sizes_.clear();
        kept_bytes_ = 0;
    }

private:
    static constexpr std::size_t kMostBytes = std::size_t{64} << 20U;
    /// More than the buckets of a step of DDP.
    static constexpr std::uint64_t kIdleRequests = 4096;
    struct Block {
        std::byte *first;
        std::size_t bytes;
        std::uint64_t since;
    };

    const std::function<void(std::byte *)> release_;
    std::mutex mutex_;
    std::list<Block> blocks_;  ///< the last freed first
    std::set<std::size_t> freed_sizes_;
    std::uint64_t requests_ = 0;
    std::size_t kept_bytes_ = 0;
};

}  // namespace pccl::device::cuda
