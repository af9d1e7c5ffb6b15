// Keeps the chunks of a shared state that a receiver needs and has not requested yet. It does no I/O.
//
// The holders of a tensor are the peers that can send it. Tensors with the same holders share a queue. So the next chunk to
// request from a holder is always at the front of a queue, however many chunks there are.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <vector>

#include "base/ids.h"

namespace pccl::peer {

/// Identifies a chunk of the shared state by the index of its tensor and its index within that tensor.
struct ChunkId {
    std::uint32_t tensor;
    std::uint32_t chunk;
    friend auto operator<=>(const ChunkId &, const ChunkId &) = default;
};

/// Queues the chunks that have yet to be requested, grouped by the set of peers that can send them.
class WantedChunks {
public:
    /// Selects whether add() puts a chunk at the back or at the front of its queue.
    enum class Urgency { last, first };

    bool empty() const { return queues_.empty(); }
    std::uint64_t bytes() const { return bytes_; }

    void add(ChunkId chunk, std::size_t bytes, const std::vector<PeerId> &holders, Urgency urgency) {
        std::deque<Entry> &queue = queues_[holders];
        queue.insert(urgency == Urgency::first ? queue.begin() : queue.end(), {chunk, bytes});
        bytes_ += bytes;
    }

    /// Removes and returns the first chunk at the front of a queue for which `suits` returns true. Returns nullopt if there is
    /// none.
    template <class Suits> std::optional<ChunkId> take(Suits suits) {
        for (auto at = queues_.begin(); at != queues_.end(); ++at) {
            const Entry first = at->second.front();
            if (!suits(first.chunk)) continue;
            at->second.pop_front();
            if (at->second.empty()) queues_.erase(at);
            bytes_ -= first.bytes;
            return first.chunk;
        }
        return std::nullopt;
    }

private:
    struct Entry {
        ChunkId chunk;
        std::size_t bytes;
    };
    /// Maps each set of peers to the chunks that these peers can send. A queue is erased as soon as it is empty.
    std::map<std::vector<PeerId>, std::deque<Entry>> queues_;
    std::uint64_t bytes_ = 0;
};

}  // namespace pccl::peer
