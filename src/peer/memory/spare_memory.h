// Memory for copies that operations need for a short time, kept for later operations. Any thread.
//
// Fresh memory costs a fault and zeros for each page, which is a third of the price of such a copy. Between operations the system
// can take the pages whenever it needs memory (MADV_FREE).
#pragma once

#include <algorithm>
#include <cstddef>
#include <mutex>
#include <utility>
#include <vector>

#include "peer/memory/mapped_buffer.h"

namespace pccl::peer {

class SpareMemory {
public:
    SpareMemory() = default;
    /// At least `bytes` bytes with any content. `what_for` and `advice` are for the text of NoMemory.
    SpareMemory(std::size_t bytes, const char *what_for, const char *advice) : memory_(take(bytes)) {
        if (!memory_.get()) memory_ = MappedBuffer(bytes, what_for, advice);
    }
    SpareMemory(SpareMemory &&) = default;
    SpareMemory &operator=(SpareMemory &&o) noexcept {
        std::swap(memory_, o.memory_);
        return *this;
    }
    ~SpareMemory() {
        if (memory_.get()) give_back(std::move(memory_));
    }
    std::byte *get() const { return memory_.get(); }

private:
    static constexpr std::size_t kKept = 4;
    /// Lending the pages of a buffer up to this size takes longer than the copy that it is for.
    static constexpr std::size_t kNeverLent = std::size_t{1} << 20;

    struct Kept {
        std::mutex mutex;
        std::vector<MappedBuffer> buffers;  ///< the one returned last is the last
    };
    static Kept &kept() {
        static auto *const kept = new Kept;  // never destroyed: operations may end while the process does
        return *kept;
    }
    /// Null: no buffer has a similar size.
    static MappedBuffer take(std::size_t bytes) {
        const std::lock_guard lock(kept().mutex);
        auto &buffers = kept().buffers;
        const auto fits = [&](const MappedBuffer &buffer) { return buffer.bytes() >= bytes && buffer.bytes() / 2 <= bytes; };
        const auto found = std::ranges::find_if(buffers, fits);
        if (found == buffers.end()) return {};
        MappedBuffer memory = std::move(*found);
        buffers.erase(found);
        return memory;
    }
    static void give_back(MappedBuffer memory) {
        if (memory.bytes() > kNeverLent) memory.lend_pages();
        MappedBuffer oldest;  // unmapped without the lock
        const std::lock_guard lock(kept().mutex);
        auto &buffers = kept().buffers;
        buffers.push_back(std::move(memory));
        if (buffers.size() <= kKept) return;
        oldest = std::move(buffers.front());
        buffers.erase(buffers.begin());
    }

    MappedBuffer memory_;
};

}  // namespace pccl::peer
