// Finds a ring in a large group in which each peer has links to a few others only.
//
// The search looks for a ring that goes up through the order of the peers and back down: each peer is on one of the two ways. If
// every peer has links to those near it in that order, such a ring exists, and the loss of some peers in a row leaves one. The
// best one follows by dynamic programming in time proportional to the number of links. A peer that fits on neither way is
// inserted between two neighbours of the ring afterwards.
#pragma once

#include <cstddef>
#include <optional>
#include <vector>

namespace pccl::topology {

/// A link to another peer.
struct SparseLink {
    std::size_t other = 0;
    double there = 0;  ///< Mbit/s to that peer; 0: not measured
};
/// The links of every peer, in ascending order of the other end. Both ends list a link.
using SparseLinks = std::vector<std::vector<SparseLink>>;

/// Returns a ring over all peers that begins at peer 0, and prefers rings whose slowest link is fast, then few slow links.
/// Returns nullopt if none was found; a ring of another kind can exist. `left_out` then receives the peers for which there was no
/// place.
std::optional<std::vector<std::size_t>> sparse_ring(const SparseLinks &links, std::vector<std::size_t> &left_out);

}  // namespace pccl::topology
