// The order of a group's members and the facts about their paths, which every member receives with the view. A value.
#pragma once

#include <cstdint>
#include <set>
#include <vector>

#include "protocol/link_book.h"
#include "protocol/sites.h"

namespace pccl::protocol {

/// wire::View describes the fields.
struct RingLayout {
    std::vector<PeerId> ring;
    bool full_mesh = false;
    wire::PathFacts path;
    std::vector<std::uint32_t> tree;
    Places places;
};

/// Returns the links of the ring, and those that carry Done (done_tree.h).
std::set<LinkBook::Pair> links_in_use(const RingLayout &layout);

}  // namespace pccl::protocol
