// See collective/algorithm.h.
#include "collective/algorithm.h"

#include <algorithm>
#include <numeric>

#include "collective/ring_plan.h"

namespace pccl::collective {

using op::Algorithm;

namespace {

/// Up to this many bytes a direct exchange is faster on any path, although it sends more: measured on loopback
/// (docs/results/performance.md).
constexpr std::size_t kDirectBytes = std::size_t{32} << 10;
/// The largest contribution of a requested direct exchange, because each member holds the contributions of all. When the
/// algorithm is automatic, this is the limit of the other members' contributions together.
constexpr std::size_t kMaxDirectBytes = std::size_t{1} << 20;
/// With more members, N-1 messages from each member cost more than the hops that they save.
constexpr std::size_t kMaxDirectMembers = 64;

bool direct_works(const op::OperationSpec &spec, std::size_t members, bool full_mesh, std::size_t limit) {
    return op::supports(spec.collective, Algorithm::direct) && full_mesh && !spec.quantized() && spec.count <= limit &&
           spec.count * op::size_of(spec.type) <= limit && members <= kMaxDirectMembers;
}

constexpr double kLongPathUs = 1000;
/// At most one byte per element is sent, so on the wire such a chunk is no larger than others.
constexpr std::size_t kMaxQuantizedChunk = 4 * RingPlan::kMaxChunk;
/// A chunk, the input that is added to it and the system's copy then fit a second-level cache together.
constexpr std::size_t kCachedChunk = RingPlan::kMaxChunk / 2;
/// Only a fast network has a shorter round trip. The processor's time for a frame then matters more than a finer pipeline.
constexpr double kFastPathUs = 120;
constexpr std::size_t kLongPathChunk = std::size_t{64} << 10;
/// Bytes in flight are those of this many round trips, because queues make a round trip longer than the one measured.
constexpr double kRoundTrips = 1.5;
/// Limit of the bytes that wait in a step of a ring for their turn.
constexpr double kMaxQueuedBytes = 16 << 20;

/// The assumed bandwidth of a path that has not been measured.
constexpr double kDefaultMbitPerS = 1000;
/// Larger buffers take the ring, which loads all paths evenly.
constexpr double kMaxOneHopBytes = 4 << 20;
/// The share of the transfer time that one-hop must save to be chosen. Many streams into one member have an additional cost.
constexpr double kMinRelativeSaving = 0.1;
/// The delay that a direct exchange saves must be this many times the time that its additional bytes take.
constexpr double kMinDelayGain = 2;

bool is_fast(const Path &path) { return path.round_trip_us > 0 && path.round_trip_us < kFastPathUs; }

bool one_hop_works(std::size_t members, bool full_mesh) { return full_mesh && members <= kMaxOneHopMembers; }

double buffer_bytes(const op::OperationSpec &spec) {
    return static_cast<double>(spec.count) * static_cast<double>(op::size_of(spec.type));
}

double bytes_per_us(const Path &path) { return (path.mbit_per_s > 0 ? path.mbit_per_s : kDefaultMbitPerS) / 8; }

/// Returns the time that the whole buffer takes over one link.
double buffer_us(const op::OperationSpec &spec, const Path &path) { return buffer_bytes(spec) / bytes_per_us(path); }

/// One-hop has two one-way delays instead of 2(N-1) and sends equally many bytes. A collective with one phase has half of all
/// three.
bool one_hop_saves(const op::OperationSpec &spec, std::size_t members, const Path &path) {
    if (!is_long(path) || buffer_bytes(spec) > kMaxOneHopBytes) return false;
    // The root sends or receives N-1 buffers instead of one, and saves N-2 one-way delays.
    if (spec.rooted()) return members > 2 && path.round_trip_us / 2 > buffer_us(spec, path);
    const auto n = static_cast<double>(members);
    return (n - 2) * path.round_trip_us > kMinRelativeSaving * 2 * (n - 1) / n * buffer_us(spec, path);
}

/// A direct exchange has one one-way delay instead of two and sends N-1 contributions where a ring or one-hop sends 2(N-1)/N.
/// Between two members both numbers are equal.
bool direct_saves(const op::OperationSpec &spec, std::size_t members, bool full_mesh, const Path &path) {
    if (!is_long(path) || members < 2 || !direct_works(spec, members, full_mesh, kMaxDirectBytes / (members - 1))) return false;
    const auto n = static_cast<double>(members);
    return path.round_trip_us / 2 > kMinDelayGain * (n - 1) * (n - 2) / n * buffer_us(spec, path);
}

std::size_t number_of(const Sites &sites) { return sites.empty() ? 1 : std::size_t{*std::ranges::max_element(sites)} + 1; }

/// Returns how often the ring leaves each site.
std::vector<double> exits_of(const Sites &sites) {
    std::vector<double> exits(number_of(sites));
    for (std::size_t rank = 0; rank < sites.size(); ++rank)
        exits[sites[rank]] += sites[rank] != sites[(rank + 1) % sites.size()];
    return exits;
}

std::vector<double> sizes_of(const Sites &sites) {
    std::vector<double> sizes(number_of(sites));
    for (const std::uint32_t site : sites)
        ++sizes[site];
    return sizes;
}

/// It has nothing to combine inside the sites if each has one member. The links of a ring suffice for an all-reduce of two sites.
bool hierarchical_works(const op::OperationSpec &spec, std::size_t members, bool full_mesh, const Sites &sites) {
    if (!op::supports(spec.collective, Algorithm::hierarchical) || spec.count == 0 || sites.empty() ||
        number_of(sites) == members)
        return false;
    return full_mesh ? members <= kMaxOneHopMembers : !spec.has_own_part() && exits_of(sites) == std::vector<double>{1, 1};
}

/// An operation over a tree is one frame, and a member holds one of each child.
constexpr double kMaxTreeBytes = 256 << 10;
/// A tree has few hops, each of which carries several buffers. A ring has two hops for each member.
constexpr double kTreeBytesPerMember = 2 << 10;
constexpr std::size_t kLeastTreeMembers = 16;

bool tree_works(const op::OperationSpec &spec) {
    return op::supports(spec.collective, Algorithm::tree) && !spec.quantized() && spec.count > 0 &&
           buffer_bytes(spec) <= kMaxTreeBytes;
}

bool tree_saves(const op::OperationSpec &spec, std::size_t members) {
    return members >= kLeastTreeMembers && buffer_bytes(spec) <= kTreeBytesPerMember * static_cast<double>(members);
}

/// Until they are measured, the paths inside a site count as this many times as fast as its uplink.
constexpr double kInsideFactor = 10;

/// The time of an algorithm between sites, each of which has one uplink for all of its members.
struct Crossing {
    double one_way_delays = 0;
    double buffers = 0;  ///< sent over the uplink of the site that sends most, quantized if the operation is
    double inside = 0;   ///< buffers that a member sends inside its site meanwhile, without quantization
    double share = 0;    ///< of `buffers` that passes the interface of such a member as well

    double us(const op::OperationSpec &spec, const Path &path) const {
        const double packed = spec.quantized() ? static_cast<double>(op::bits_of(spec.quantization.type)) /
                                                     static_cast<double>(8 * op::size_of(spec.type))
                                               : 1;
        const double faster = path.inside_mbit_per_s > 0 ? path.inside_mbit_per_s / 8 / bytes_per_us(path) : kInsideFactor;
        return one_way_delays * path.round_trip_us / 2 +
               std::max(buffers * packed, (inside + share * buffers * packed) / faster) * buffer_us(spec, path);
    }
};

/// A ring uses the uplink of a site each time that it leaves the site. Its other links carry no more than that.
Crossing crossing_of_ring(const op::OperationSpec &spec, const Sites &sites) {
    const std::vector<double> exits = exits_of(sites);
    const auto n = static_cast<double>(sites.size());
    const double laps = spec.rooted() ? 1 : spec.phases().count() * (n - 1) / n;
    return {laps * std::accumulate(exits.begin(), exits.end(), 0.0), laps * std::ranges::max(exits)};
}

/// Every member of the largest site sends its whole contribution to every member of the others.
Crossing crossing_of_direct(std::size_t members, const Sites &sites) {
    double most = 0;
    for (const double here : sizes_of(sites))
        most = std::max(most, here * (static_cast<double>(members) - here));
    return {1, most};
}

Crossing crossing_of_hierarchical(const op::OperationSpec &spec, const Sites &sites) {
    const auto s = static_cast<double>(number_of(sites));
    const double inside = spec.combines() ? 1 - 1 / std::ranges::max(sizes_of(sites)) : 0;  // of one phase
    if (!spec.has_own_part()) return {s == 2 && sums_cross(spec) ? 1.0 : 2.0, 2 * (s - 1) / s, 2 * inside, 1 - inside};
    if (spec.rooted()) return {1, s - 1};
    double most = 0;  // the shards of a site cross once for each other site, and all other shards cross in the other direction
    for (const double here : sizes_of(sites)) {
        const double share = here / static_cast<double>(sites.size());
        most = std::max({most, share * (s - 1), 1 - share});
    }
    return {1, most, inside};
}

/// The two hops inside the sites cost more than the bytes of a small operation.
bool hierarchical_saves(const op::OperationSpec &spec, std::size_t members, bool full_mesh, const Path &path,
                        const Sites &sites) {
    if (buffer_bytes(spec) <= kDirectBytes || (!full_mesh && tree_works(spec) && tree_saves(spec, members))) return false;
    const Crossing hierarchical = crossing_of_hierarchical(spec, sites), ring = crossing_of_ring(spec, sites);
    // A root exchanges the whole buffer with each member of its site. For a large buffer, saved delays do not pay for that.
    if (spec.rooted() && buffer_bytes(spec) > kMaxOneHopBytes) return hierarchical.buffers < ring.buffers;
    const double us = hierarchical.us(spec, path);
    const bool direct = direct_works(spec, members, full_mesh, kMaxDirectBytes / (members - 1));
    return us < ring.us(spec, path) && !(direct && crossing_of_direct(members, sites).us(spec, path) < us);
}

/// A ring sends partial sums of 16-bit floats as float32, which is a third more bytes among four members. One-hop gives the same
/// bits without them, but it also uses the paths that a ring avoids. So it is chosen only among a few members of one site.
bool ring_widens(const op::OperationSpec &spec, std::size_t members, const Path &path, const Sites &sites) {
    constexpr std::size_t kMostMembers = 16;
    const bool is_wider = op::size_of(op::accumulator(spec.type, spec.op)) > op::size_of(spec.type);
    return is_wider && spec.has(op::Phase::reduce_to_owner) && !spec.rooted() && !spec.quantized() &&
           spec.on_peer_loss == op::LossPolicy::retry && members > 2 && members <= kMostMembers && !is_long(path) &&
           number_of(sites) == 1;
}

Algorithm best(const op::OperationSpec &spec, std::size_t members, bool full_mesh, const Path &path, const Sites &sites) {
    if (hierarchical_works(spec, members, full_mesh, sites) && hierarchical_saves(spec, members, full_mesh, path, sites))
        return Algorithm::hierarchical;
    const bool small = op::supports(spec.collective, Algorithm::direct) && !spec.quantized() &&
                       buffer_bytes(spec) <= static_cast<double>(one_owner_bytes(members, path));
    if (small && !is_long(path) && members > kMostDirectNear && one_hop_works(members, full_mesh)) return Algorithm::one_hop;
    if (direct_works(spec, members, full_mesh, kDirectBytes) || direct_saves(spec, members, full_mesh, path))
        return Algorithm::direct;
    if (!one_hop_works(members, full_mesh))
        return tree_works(spec) && tree_saves(spec, members) ? Algorithm::tree : Algorithm::ring;
    // With one phase, a ring and an exchange send equally many bytes, and the exchange has one hop.
    if (spec.phases().count() == 1 && buffer_bytes(spec) <= kDirectBytes && members <= kMaxDirectMembers)
        return Algorithm::one_hop;
    // A ring rounds a sum at every hop, so its error grows with the square root of the group. Between two members there is one
    // hop, and the ring does not round the owner's contribution.
    const bool rounded_at_hops = op::error_grows_by_hop(spec.quantization) && spec.has(op::Phase::reduce_to_owner);
    if (rounded_at_hops && members > 2) return Algorithm::one_hop;
    if (ring_widens(spec, members, path, sites)) return Algorithm::one_hop;
    return one_hop_saves(spec, members, path) ? Algorithm::one_hop : Algorithm::ring;
}

}  // namespace

bool is_long(const Path &path) { return path.round_trip_us >= kLongPathUs; }

bool well_formed(const Sites &sites, std::size_t members) {
    if (sites.empty()) return true;
    if (sites.size() != members) return false;
    const std::size_t last = *std::ranges::max_element(sites);
    if (last == 0 || last >= members) return false;
    std::vector<bool> found(last + 1, false);
    for (const std::uint32_t site : sites)
        found[site] = true;
    return std::ranges::find(found, false) == found.end();
}

bool sums_cross(const op::OperationSpec &spec) {
    return spec.quantized() || op::size_of(op::accumulator(spec.type, spec.op)) <= op::size_of(spec.type);
}

Algorithm choose_algorithm(const op::OperationSpec &spec, std::size_t members, bool full_mesh, const Path &path,
                           const Sites &sites) {
    switch (spec.algorithm) {
    case Algorithm::automatic: return best(spec, members, full_mesh, path, sites);
    case Algorithm::ring: return Algorithm::ring;
    case Algorithm::direct:
        if (direct_works(spec, members, full_mesh, kMaxDirectBytes)) return Algorithm::direct;
        break;
    case Algorithm::hierarchical:
        if (hierarchical_works(spec, members, full_mesh, sites)) return Algorithm::hierarchical;
        break;
    case Algorithm::tree:
        if (tree_works(spec)) return Algorithm::tree;
        break;
    case Algorithm::one_hop: break;
    }
    return one_hop_works(members, full_mesh) ? Algorithm::one_hop : Algorithm::ring;
}

std::size_t one_owner_bytes(std::size_t members, const Path &path) {
    constexpr std::size_t kFastOwnerBytes = std::size_t{256} << 10;  // of all members together
    const bool frames_cost_most = is_fast(path) || (path.one_host && !is_long(path));
    return frames_cost_most ? std::max(kOneOwnerBytes, kFastOwnerBytes / members) : kOneOwnerBytes;
}

/// A rooted collective passes each chunk along a chain, which small chunks fill sooner. In the others, all links send from the
/// beginning, so a small chunk gains less than its frame costs.
std::size_t min_chunk_bytes(const op::OperationSpec &spec, const Path &path) {
    if (is_long(path)) return RingPlan::kMinChunk;
    if (path.one_host) return RingPlan::kMaxChunk;
    return is_fast(path) || !spec.rooted() ? kCachedChunk / 2 : RingPlan::kMinChunk;
}

std::size_t max_chunk_bytes(const op::OperationSpec &spec, const Path &path) {
    if (is_long(path)) return kLongPathChunk;
    if (!spec.quantized() && (spec.collective == op::Collective::all_reduce || (spec.exchanges() && !path.one_host)))
        return kCachedChunk;
    const bool in_bytes = spec.quantization.algorithm != op::Quant::none && op::bits_of(spec.quantization.type) <= 8;
    return in_bytes ? kMaxQuantizedChunk : RingPlan::kMaxChunk;
}

/// A chunk returns after 2(N-1) hops. With one chunk for each hop, a member that loses its core for a moment does not stop the
/// others. The rest fills the one-way delay, at the most that one thread can send.
std::size_t window_bytes(const Path &path, std::size_t members) {
    constexpr double kBytesPerUs = 5000;
    constexpr std::size_t kMostHops = 8;  // More chunks would leave the last-level cache.
    return std::min(2 * (members - 1), kMostHops) * kCachedChunk + static_cast<std::size_t>(path.round_trip_us / 2 * kBytesPerUs);
}

std::size_t bytes_in_flight(const Path &path) {
    if (!is_long(path)) return 0;
    return static_cast<std::size_t>(std::min(kRoundTrips * path.round_trip_us * bytes_per_us(path), kMaxQueuedBytes));
}

}  // namespace pccl::collective
