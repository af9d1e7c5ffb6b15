// See sites.h. Both searches are single-linkage clustering: Kruskal's algorithm, which stops at a gap between two links.
#include "protocol/sites.h"

#include <algorithm>
#include <map>
#include <numeric>
#include <optional>
#include <utility>

namespace pccl::protocol {
namespace {

/// The path between two sites is at least this many times as long, or as slow, as any path that connects the members of a site.
constexpr std::uint32_t kLeastFactor = 4;
/// Differences between shorter round trips do not count: on a busy host, a connection inside a site can take this long.
constexpr std::uint64_t kLeastInsideUs = 1000;

/// Disjoint sets of members.
class Clusters {
public:
    explicit Clusters(std::size_t members) : parent_(members) { std::iota(parent_.begin(), parent_.end(), 0); }

    /// Returns the same member for all members of a set.
    std::size_t of(std::size_t member) {
        while (parent_[member] != member)
            member = parent_[member] = parent_[parent_[member]];
        return member;
    }
    bool separates(const MeasuredLink &link) { return of(link.first) != of(link.second); }
    void join(const MeasuredLink &link) { parent_[of(link.first)] = of(link.second); }

private:
    std::vector<std::size_t> parent_;
};

/// Joins members up to the first link that is much longer than those before. None: there is no such link. `links`: shortest
/// first.
std::optional<Clusters> by_round_trip(std::size_t members, const std::vector<MeasuredLink> &links) {
    Clusters clusters(members);
    std::uint64_t longest = kLeastInsideUs;
    for (const MeasuredLink &link : links) {
        if (!clusters.separates(link)) continue;
        if (link.round_trip_us >= kLeastFactor * longest) return clusters;
        longest = std::max<std::uint64_t>(longest, link.round_trip_us);
        clusters.join(link);
    }
    return std::nullopt;
}

/// Joins members up to the last link that is much slower than those before. A host is never split, because probes inside a host
/// measure how busy it is.
std::optional<Clusters> by_bandwidth(const std::vector<Whereabouts> &members, std::vector<MeasuredLink> links) {
    Clusters clusters(members.size());
    double previous = 0;
    for (const MeasuredLink &link : links) {
        if (members[link.first].host != members[link.second].host) continue;
        clusters.join(link);
        previous = std::max(previous, link.mbit_per_s);
    }
    std::erase_if(links, [](const MeasuredLink &link) { return link.mbit_per_s <= 0; });
    std::ranges::stable_sort(links, std::ranges::greater(), &MeasuredLink::mbit_per_s);
    std::optional<Clusters> found;
    for (const MeasuredLink &link : links) {
        if (!clusters.separates(link)) continue;
        if (link.mbit_per_s * kLeastFactor <= previous) found = clusters;
        previous = link.mbit_per_s;
        clusters.join(link);
    }
    return found;
}

/// Numbers the distinct keys of the members from 0. Empty: all keys are equal.
template <class KeyOf> std::vector<std::uint32_t> numbered(std::size_t members, KeyOf &&key_of) {
    std::map<decltype(key_of(0)), std::uint32_t> numbers;
    std::vector<std::uint32_t> all;
    for (std::size_t i = 0; i < members; ++i)
        all.push_back(numbers.try_emplace(key_of(i), static_cast<std::uint32_t>(numbers.size())).first->second);
    return numbers.size() > 1 ? all : std::vector<std::uint32_t>();
}

}  // namespace

Places find_places(const std::vector<Whereabouts> &members, std::vector<MeasuredLink> links) {
    const std::size_t n = members.size();
    std::ranges::stable_sort(links, {}, &MeasuredLink::round_trip_us);
    auto clusters = by_round_trip(n, links);
    const bool scattered = clusters && std::ranges::all_of(links, [&](const auto &link) { return clusters->separates(link); });
    if (!clusters || scattered) {
        if (auto by_rates = by_bandwidth(members, links)) clusters = std::move(by_rates);
    }
    const auto measured = [&](std::size_t member) { return clusters ? clusters->of(member) : 0; };

    // A name spreads over the shortest links of its measured site to the members without one.
    Clusters named(n);
    std::vector<std::uint64_t> names;
    for (const Whereabouts &member : members)
        names.push_back(member.site);
    for (const MeasuredLink &link : links) {
        const std::uint64_t first = names[named.of(link.first)], second = names[named.of(link.second)];
        if (measured(link.first) != measured(link.second) || (first != 0 && second != 0)) continue;
        named.join(link);
        names[named.of(link.first)] = std::max(first, second);
    }

    Places places;
    places.sites = numbered(n, [&](std::size_t member) {
        const std::uint64_t name = names[named.of(member)];
        return std::pair(name, name == 0 ? measured(member) : 0);
    });
    places.hosts = numbered(n, [&](std::size_t member) { return members[member].host; });
    if (!places.hosts.empty() && places.hosts.back() + 1 == n) places.hosts.clear();
    return places;
}

/// The median of the measured links of that distance. Without any, each step of distance counts as kLeastFactor.
std::array<double, 3> typical_rates(const Places &places, const std::vector<MeasuredLink> &links) {
    std::array<std::vector<double>, 3> known;
    for (const MeasuredLink &link : links) {
        if (link.mbit_per_s > 0) known[places.distance(link.first, link.second)].push_back(link.mbit_per_s);
    }
    std::array<double, 3> rates{};
    for (std::size_t d = 0; d < rates.size(); ++d) {
        std::ranges::sort(known[d]);
        rates[d] = !known[d].empty() ? known[d][known[d].size() / 2] : d > 0 ? rates[d - 1] / kLeastFactor : 0;
    }
    for (std::size_t d = rates.size(); d-- > 0;) {
        if (rates[d] == 0) rates[d] = d + 1 < rates.size() ? rates[d + 1] * kLeastFactor : 1;
    }
    return rates;
}

}  // namespace pccl::protocol
