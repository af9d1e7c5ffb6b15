// The chunks of a shared state that a receiver has not requested yet. Pure.
//
// Tensors with the same holders share a queue. So a holder's next chunk is at the front of a queue, however many there are.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <vector>

#include "base/ids.h"

namespace pccl::peer {

struct ChunkId {
    std::uint32_t tensor, chunk;
    friend auto operator<=>(const ChunkId &, const ChunkId &) = default;
};

class WantedChunks {
public:
    enum class Urgency { last, first };

    bool empty() const { return queues_.empty(); }
    std::uint64_t bytes() const { return bytes_; }

    void add(ChunkId chunk, std::size_t bytes, const std::vector<PeerId> &holders, Urgency urgency) {
        std::deque<Entry> &queue = queues_[holders];
        queue.insert(urgency == Urgency::first ? queue.begin() : queue.end(), {chunk, bytes});
        bytes_ += bytes;
    }

    /// Removes the first chunk of a queue that `suits`.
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
    std::map<std::vector<PeerId>, std::deque<Entry>> queues_;  ///< none is empty
    std::uint64_t bytes_ = 0;
};

}  // namespace pccl::peer
