// Cuts the buffer of a sparse all-reduce into pieces of whole chunks, each of which has an owner. Pure arithmetic: all members
// compute the same pieces.
//
// Pieces go to the members in turn, so all members own equally many elements, but for one piece.
#pragma once

#include <algorithm>
#include <cstddef>

#include "op/span.h"
#include "op/sparse.h"

namespace pccl::collective {

using op::Span;

class SparsePlan {
public:
    /// Chunks in a piece. Packed, it is about 6 KiB by default, and 1 MiB at most.
    static constexpr std::size_t kMostChunks = 64;

    SparsePlan(std::size_t count, std::size_t members)
        : count_(count), members_(members), chunks_((count + op::kSparseChunk - 1) / op::kSparseChunk),
          piece_(even_piece(std::max<std::size_t>(1, (chunks_ + members - 1) / members))) {}

    std::size_t pieces() const { return (chunks_ + piece_ - 1) / piece_; }
    std::size_t owner(std::size_t piece) const { return piece % members_; }
    /// The chunks of a piece.
    Span chunks(std::size_t piece) const {
        const std::size_t first = piece * piece_;
        return {first, std::min(piece_, chunks_ - first)};
    }
    /// Its elements.
    Span elements(std::size_t piece) const {
        const Span of = chunks(piece);
        const std::size_t first = of.begin * op::kSparseChunk;
        return {first, std::min(of.count * op::kSparseChunk, count_ - first)};
    }
    std::size_t chunks_of_piece() const { return piece_; }

private:
    /// The size that cuts a member's share into the fewest pieces of about equal size.
    static std::size_t even_piece(std::size_t share) {
        const std::size_t pieces = (share + kMostChunks - 1) / kMostChunks;
        return (share + pieces - 1) / pieces;
    }

    std::size_t count_, members_, chunks_, piece_;
};

}  // namespace pccl::collective
