// See learned_rates.h.
#include "protocol/learned_rates.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

/// A link that has become slower is known as such after one to two periods.
constexpr Duration kPeriod = std::chrono::minutes(5);
constexpr double kSlowFactor = 4;  ///< as between sites

}  // namespace

void LearnedRates::report(Time now, PeerId from, PeerId to, double mbit_per_s) {
    Peak &peak = peaks_[{from, to}];
    if (peak.current == 0 || now - peak.since > kPeriod) peak = {peak.current, 0, now};
    peak.current = std::max(peak.current, mbit_per_s);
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

double LearnedRates::between(PeerId a, PeerId b) const {
    const double forth = rate(a, b), back = rate(b, a);
    return forth > 0 && back > 0 ? std::min(forth, back) : std::max(forth, back);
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
