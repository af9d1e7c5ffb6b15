// See learned_rates.h.
#include "protocol/learned_rates.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

/// A link that has become slower is known as such after one to two periods.
constexpr Duration kPeriod = std::chrono::minutes(5);
constexpr double kSlowFactor = 4;  ///< as between sites
/// Another ring must promise this many times the rate. A smaller difference can be noise.
constexpr double kLeastRingGain = 1.5;

}  // namespace

void LearnedRates::report(Time now, PeerId from, PeerId to, double mbit_per_s, bool is_limit) {
    Peak &peak = peaks_[{from, to}];
    if (peak.current == 0 || now - peak.since > kPeriod) peak = {peak.current, 0, now};
    peak.current = std::max(peak.current, mbit_per_s);
    peak.is_limit = is_limit;
}

void LearnedRates::forget(PeerId id) {
    std::erase_if(peaks_, [&](const auto &entry) { return entry.first.first == id || entry.first.second == id; });
}

bool LearnedRates::covers(const std::vector<PeerId> &ids) const {
    return std::ranges::all_of(ids, [&](PeerId id) {
        const auto first = peaks_.lower_bound({id, {}});
        return first != peaks_.end() && first->first.first == id;
    });
}

double LearnedRates::rate(PeerId from, PeerId to) const {
    const auto found = peaks_.find({from, to});
    return found == peaks_.end() ? 0 : std::max(found->second.earlier, found->second.current);
}

bool LearnedRates::is_limit(PeerId from, PeerId to) const {
    const auto found = peaks_.find({from, to});
    return found != peaks_.end() && found->second.is_limit;
}

/// Links that are used at the same time share a host's interface, so a direction can seem slow only because of more traffic.
double LearnedRates::between(PeerId a, PeerId b) const {
    if (rate(a, b) > rate(b, a)) std::swap(a, b);
    const double slow = rate(a, b);
    const double fast = rate(b, a);
    if (!is_limit(a, b) || slow * kSlowFactor > fast) return fast;
    double sent = 0;
    double received = 0;
    for (const auto &[ends, peak] : peaks_) {
        if (ends.first == a) sent = std::max(sent, rate(a, ends.second));
        if (ends.second == b) received = std::max(received, rate(ends.first, b));
    }
    const double of_hosts = std::min(sent, received);
    return of_hosts * kSlowFactor <= fast ? of_hosts : fast;
}

double LearnedRates::hope(PeerId from, PeerId to, double fastest) const {
    if (is_limit(from, to)) return rate(from, to);
    return is_limit(to, from) ? std::max(rate(to, from), rate(from, to)) : fastest;
}

double LearnedRates::fastest_among(const std::vector<PeerId> &ids) const {
    double fastest = 0;
    for (const PeerId from : ids) {
        for (const PeerId to : ids)
            fastest = std::max(fastest, rate(from, to));
    }
    return fastest;
}

std::optional<std::vector<PeerId>> LearnedRates::best_ring(const std::vector<PeerId> &ids, const Places &places,
                                                           const LinkBook &links, Time now) const {
    const bool shares_a_site = !places.sites.empty() && !places.is_scattered();
    if (shares_a_site || !places.hosts.empty()) return std::nullopt;
    const double fastest = fastest_among(ids);
    const auto has_slow_link = [&](PeerId from) {
        return std::ranges::any_of(ids, [&](PeerId to) { return kLeastRingGain * hope(from, to, fastest) <= fastest; });
    };
    if (fastest == 0 || std::ranges::none_of(ids, has_slow_link)) return std::nullopt;
    return links.best_ring_by([&](std::size_t from, std::size_t to) { return hope(ids[from], ids[to], fastest); }, ids, now);
}

bool LearnedRates::knows_better_ring(const std::vector<PeerId> &ring, const Places &places, const LinkBook &links,
                                     Time now) const {
    std::vector<PeerId> ids = ring;
    std::ranges::sort(ids);
    const auto other = links.path_facts(ring).mbit_per_s > 0 ? std::nullopt : best_ring(ids, places, links, now);
    if (!other) return false;
    const double fastest = fastest_among(ring);
    const auto slowest_of = [&](const std::vector<PeerId> &order) {
        double slowest = fastest;
        for (std::size_t i = 0; i < order.size(); ++i)
            slowest = std::min(slowest, hope(order[i], order[(i + 1) % order.size()], fastest));
        return slowest;
    };
    return slowest_of(*other) >= kLeastRingGain * slowest_of(ring);
}

/// A ring uses two links of each host. If the slow links are those of slow hosts, every pair has the rate of its slower host.
/// Otherwise the slow links are between sites, and nothing follows for the others.
void LearnedRates::fill_in(const std::vector<PeerId> &ids, std::vector<MeasuredLink> &links) const {
    std::vector<double> best(ids.size());
    std::vector<int> known(ids.size());
    for (MeasuredLink &link : links) {
        if (link.mbit_per_s <= 0) link.mbit_per_s = between(ids[link.first], ids[link.second]);
        for (const std::size_t end : {link.first, link.second}) {
            best[end] = std::max(best[end], link.mbit_per_s);
            known[end] += link.mbit_per_s > 0;
        }
    }
    const auto of_hosts = [&](const MeasuredLink &link) { return std::min(best[link.first], best[link.second]); };
    std::vector<MeasuredLink> unexplained;
    std::ranges::copy_if(links, std::back_inserter(unexplained), [&](const MeasuredLink &link) {
        return link.mbit_per_s > 0 && link.mbit_per_s * kSlowFactor <= of_hosts(link);
    });
    if (unexplained.size() > 1) return;
    std::size_t slow_sender = ids.size();
    if (!unexplained.empty()) {  // most likely a slow uplink beside a fast downlink
        const MeasuredLink &slow = unexplained.front();
        slow_sender = rate(ids[slow.first], ids[slow.second]) == slow.mbit_per_s ? slow.first : slow.second;
        if (known[slow_sender] > 2) return;
        best[slow_sender] = slow.mbit_per_s;
    }
    for (MeasuredLink &link : links) {
        if (link.mbit_per_s <= 0 || link.first == slow_sender || link.second == slow_sender) link.mbit_per_s = of_hosts(link);
    }
}

/// Links that are used at the same time share a host's interface, so the best link of a member is closest to its true rate.
bool LearnedRates::describe(const std::vector<PeerId> &ids, const Places &places, wire::PathFacts &facts) const {
    std::map<std::uint32_t, double> uplinks;
    std::map<std::size_t, double> inside;
    for (std::size_t a = 0; a < ids.size(); ++a) {
        for (std::size_t b = 0; b < ids.size(); ++b) {
            const double mbit = a == b ? 0 : between(ids[a], ids[b]);
            if (mbit <= 0) continue;
            double &best = places.distance(a, b) == Places::far ? uplinks[places.sites[a]] : inside[a];
            best = std::max(best, mbit);
        }
    }
    if (uplinks.empty() || inside.empty()) return false;
    const auto slowest = [](const auto &rates) {
        const auto least = std::ranges::min_element(rates, {}, [](const auto &entry) { return entry.second; });
        return static_cast<std::uint32_t>(std::max(least->second, 1.0));
    };
    facts.inside_mbit_per_s = slowest(inside);
    facts.mbit_per_s = std::min(slowest(uplinks), facts.inside_mbit_per_s);
    return true;
}

}  // namespace pccl::protocol
