// Finds the hosts and the sites of a group. Members with one IP address share a host. The members of a site have short paths
// between them, and long paths to all others. If all paths are about equally long, fast and slow paths decide.
//
// Guarantee: a member with one good path into a site belongs to it, so a disturbed measurement does not split a site. Without a
// clear difference between the paths, all members are at one site. Pure.
#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "base/address.h"

namespace pccl::protocol {

struct Whereabouts {
    IpAddress host;
    std::uint64_t site = 0;  ///< the hash of the name that the user gave the member's site; 0: none
};

/// A link between two members, which are given by their positions in a list.
struct MeasuredLink {
    std::size_t first = 0, second = 0;
    std::uint32_t round_trip_us = 0;
    double mbit_per_s = 0;  ///< of the slower direction; 0: not measured
};

/// The site and the host of each member, numbered from 0 in the order of the members.
struct Places {
    enum Distance { same_host, same_site, far };

    std::vector<std::uint32_t> sites;  ///< empty: all members are at one site
    std::vector<std::uint32_t> hosts;  ///< empty: all members share a host, or no two do

    Distance distance(std::size_t a, std::size_t b) const {
        if (!sites.empty() && sites[a] != sites[b]) return far;
        return !hosts.empty() && hosts[a] == hosts[b] ? same_host : same_site;
    }
    /// Returns whether each member is at a site of its own.
    bool is_scattered() const { return !sites.empty() && sites.back() + 1 == sites.size(); }
    friend bool operator==(const Places &, const Places &) = default;
};

/// Members with a named site are at one site exactly if the names are equal. A member without a name belongs to the site that the
/// links show.
Places find_places(const std::vector<Whereabouts> &members, std::vector<MeasuredLink> links);

/// By Places::Distance: the Mbit/s to assume for a link that was not measured. Only their ratios matter if no link was.
std::array<double, 3> typical_rates(const Places &places, const std::vector<MeasuredLink> &links);

}  // namespace pccl::protocol
