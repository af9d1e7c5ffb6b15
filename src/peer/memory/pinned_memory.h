// A block of pinned host memory, through which data of devices passes. Any thread.
//
// It is allocated at its first use, and kept. A user that gets no memory continues with ordinary memory: copies then take longer,
// and nothing waits for another user.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>

#include "base/result.h"
#include "device/device.h"
#include "peer/memory/packed.h"

namespace pccl::peer {

class PinnedMemory {
public:
    /// This limit covers all pinned memory of a communicator.
    static constexpr std::size_t kDefaultBytes = std::size_t{4} << 30;
    static constexpr std::size_t kMostForChunks = std::size_t{64} << 20;
    static constexpr std::size_t kLeastBytes = std::size_t{4} << 20;
    static constexpr std::size_t kGranularity = std::size_t{4} << 10;  ///< the size of a buffer is a multiple of this

    explicit PinnedMemory(std::size_t bytes = kMostForChunks) : state_(std::make_shared<State>(bytes)) {}

    /// Returns the part of a communicator's limit that is for single chunks. MirrorMemory has the rest.
    static std::size_t bytes_for_chunks(std::size_t limit) { return std::clamp(limit / 2, kLeastBytes, kMostForChunks); }
    std::size_t bytes() const { return state_->bytes; }

    /// Allocates the block if there is none yet. Error: the system does not give that much pinned memory.
    Status open(device::Driver &driver);
    /// Returns at least `bytes` bytes. Null: that many are not free at present, or there is no block.
    Buffer get(std::size_t bytes);
    /// True if more than half of the block is in use. Data that only waits for the network then moves to ordinary memory.
    bool crowded() const;
    /// True if the address is in the block.
    bool holds(const void *address) const;

private:
    struct State {
        explicit State(std::size_t limit) : bytes(limit) {}
        const std::size_t bytes;
        mutable std::mutex mutex;
        device::Memory block;
        std::map<std::size_t, std::size_t> free;  ///< offset and size of each free range; no two ranges touch
        std::size_t in_use = 0;

        void put(std::size_t offset, std::size_t size);
    };
    std::shared_ptr<State> state_;  ///< buffers keep it alive
};

}  // namespace pccl::peer
