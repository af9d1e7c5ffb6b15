// A member's shard: its part of a buffer that is divided among all members, and an identifier of these members. Any thread: a
// pure function.
#pragma once

#include <algorithm>
#include <cstdint>
#include <vector>

#include "collective/blocks.h"
#include "kernel/hash.h"

namespace pccl::peer {

struct Shard {
    op::Span span;
    /// Identifies the members and their order, independent of the ring, and whether shards are equal; never 0.
    std::uint64_t membership = 0;
    std::uint32_t members = 0;
    std::uint32_t place = 0;  ///< position of this member in the order of shards
};

/// Returns the shard of `self`, which must be in `ring`, of `count` elements. `order`: see collective::places_in(). `equal`: all
/// shards have the same size, and `count` is a multiple of the members.
inline Shard shard_of(std::size_t count, const std::vector<PeerId> &ring, PeerId self, const std::vector<PeerId> &order = {},
                      bool equal = false) {
    const auto rank = static_cast<std::size_t>(std::ranges::find(ring, self) - ring.begin());
    const auto places = collective::places_in(order, ring);
    std::vector<std::uint64_t> ids(ring.size());
    for (std::size_t r = 0; r < ring.size(); ++r)
        ids[places[r]] = ring[r].value;
    const std::uint64_t members = kernel::checksum(ids.data(), ids.size() * sizeof ids[0]) | 2;
    const std::uint64_t membership = (members & ~std::uint64_t{1}) | std::uint64_t{equal};
    return {collective::Blocks(count, ring.size(), op::shard_unit(membership), places).of(rank), membership,
            static_cast<std::uint32_t>(ring.size()), static_cast<std::uint32_t>(places[rank])};
}

}  // namespace pccl::peer
