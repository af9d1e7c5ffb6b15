// Chooses the algorithm of an operation. Pure: the choice depends only on facts that all members share, so all members choose the
// same.
#pragma once

#include <cstddef>

#include <cstdint>
#include <vector>

#include "op/operation_spec.h"

namespace pccl::collective {

/// The slowest path between members, identical at all of them. 0 means that the value is unknown.
struct Path {
    double round_trip_us = 0;
    double mbit_per_s = 0;         ///< rate of one direction
    double inside_mbit_per_s = 0;  ///< of the slowest path inside a site
    bool one_host = false;         ///< all members share its cores, so the number of frames matters, and not who sends them
};

/// Between members that are near each other, a frame costs as much time as a hop. In larger groups of them, one member combines
/// small operations (kOneOwnerBytes), and Done takes a tree (protocol/done_tree.h).
inline constexpr std::size_t kMostDirectNear = 3;

/// True if the delay of the path dominates: then an operation sends more bytes in fewer hops, and in smaller chunks.
bool is_long(const Path &path);

/// The window of a ring all-reduce on a path that is not long.
std::size_t window_bytes(const Path &path, std::size_t members);

/// With more members, a member would hold too many contributions at once.
inline constexpr std::size_t kMaxOneHopMembers = 256;

/// The site of each member, numbered from 0 without gaps. Empty: all members are at one site.
using Sites = std::vector<std::uint32_t>;
/// The host of each member, in the same form. Empty: every member counts as a host.
using Hosts = std::vector<std::uint32_t>;
/// True if `sites` is empty, or has that form for this number of members.
bool well_formed(const Sites &sites, std::size_t members);

/// Never returns `automatic`. A requested algorithm that cannot work here is replaced: tree, hierarchical and direct by one-hop,
/// one-hop by ring.
op::Algorithm choose_algorithm(const op::OperationSpec &spec, std::size_t members, bool full_mesh, const Path &path,
                               const Sites &sites = {});

/// True if a hierarchical operation sends no more bytes for the sum of a site than for a result: sums of 16-bit floats are wider.
bool sums_cross(const op::OperationSpec &spec);

/// Up to this many bytes, one member combines an all-reduce in two hops: a frame costs more than its bytes.
std::size_t one_owner_bytes(std::size_t members, const Path &path);

/// The smallest chunk of a ring whose blocks are larger.
std::size_t min_chunk_bytes(const op::OperationSpec &spec, const Path &path);

/// The largest chunk of a ring, in bytes of input elements. Chunks are smaller over a long path, because the receiver can use a
/// chunk only when all of it has arrived. On a short path chunks are larger where the wire format takes at most a byte per
/// element.
std::size_t max_chunk_bytes(const op::OperationSpec &spec, const Path &path);

/// The bytes in flight on the path, which is the distance that RingPlan::send_priority keeps between steps. 0 on a short path.
std::size_t bytes_in_flight(const Path &path);

}  // namespace pccl::collective
