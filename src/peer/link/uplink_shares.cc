// See uplink_shares.h.
#include "peer/link/uplink_shares.h"

#include <algorithm>

namespace pccl::peer {

namespace {

constexpr Duration kUnevenFor = std::chrono::minutes(1);
/// A link is judged over this many round trips, and at least a second: bbr needs ten to start, and pauses for 200 ms at times.
constexpr int kJudgedRoundTrips = 20;
constexpr double kFarBelow = 0.3;
constexpr int kWindowsPerDoubling = 8;
constexpr std::size_t kMostSharedLanes = 16;
/// A fraction of an equal part. A connection that was held lower would need long to recover.
constexpr double kLeastPart = 0.6;

std::uint64_t growth(std::uint64_t before, std::uint64_t after) { return after - std::min(after, before); }

}  // namespace

void UplinkShares::observe(Time now, Duration round_trip, std::span<const Demand> demands) {
    const auto is_new = [&](const Demand &demand) { return !measured_with_.contains(demand.to); };
    if (2 * std::ranges::count_if(demands, is_new) > std::ssize(demands)) {
        *this = {};
        for (const Demand &demand : demands)
            measured_with_.insert(demand.to);
    }
    std::erase_if(links_, [&](const auto &link) { return std::ranges::find(demands, link.first, &Demand::to) == demands.end(); });
    sum_.round_trip = Duration::max();
    std::size_t sending = 0, backlogged = 0, queued = 0;
    for (const Demand &demand : demands) {
        Known &link = links_.try_emplace(demand.to, Known{demand, 0, now}).first->second;
        sum_.delivered += growth(link.demand.sample.delivered, demand.sample.delivered);
        sum_.resent += growth(link.demand.sample.resent, demand.sample.resent);
        sum_.round_trip = std::min(sum_.round_trip, demand.sample.round_trip);
        backlogged += demand.sample.backlogged ? 1 : 0;
        sending += demand.bytes_left > 0 ? 1 : 0;
        queued += demand.sample.backlogged && demand.has_queue ? 1 : 0;
        if (falls_behind(link, demand, now, round_trip)) uneven_until_ = now + kUnevenFor;
        link.demand = demand;
    }
    now_ = now;
    if (demands.empty()) return;
    partners_ = demands.size();
    sum_.backlogged = 2 * backlogged > sending;
    if (!pacer_) pacer_.emplace(round_trip);
    if (pacer_->observe(now, sum_) && pacer_->limit()) {
        // The pacer's own shortest round trip is that of a backlogged link, which can have had a queue all the time.
        const bool has_queue = 2 * queued >= backlogged;
        measured_at_ = now;
        windows_without_queue_ = has_queue ? 0 : windows_without_queue_ + 1;
        if (windows_without_queue_ == kWindowsPerDoubling) {
            lanes_ = std::min(2 * lanes_, kMostSharedLanes);
            windows_without_queue_ = 0;
        }
    }
    divide();
}

bool UplinkShares::falls_behind(Known &link, const Demand &demand, Time now, Duration round_trip) const {
    link.granted += static_cast<double>(link.bytes_per_s) * std::chrono::duration<double>(now - now_).count();
    link.delivered += growth(link.demand.sample.delivered, demand.sample.delivered);
    const bool is_due = now - link.kept_up >= std::max<Duration>(kJudgedRoundTrips * round_trip, std::chrono::seconds(1));
    if (demand.sample.backlogged && !is_due) return false;
    const bool is_alone = measured_at_ < link.kept_up;  // most others had room all the time
    const bool is_behind =
        demand.sample.backlogged && (is_alone || static_cast<double>(link.delivered) < kFarBelow * link.granted);
    link = {link.demand, link.bytes_per_s, now};
    return is_behind;
}

void UplinkShares::divide() {
    const auto rate = static_cast<double>(pacer_->limit().value_or(0));
    double left = 0;
    for (const auto &[to, link] : links_)
        left += static_cast<double>(link.demand.bytes_left);
    const double equal = 1 / static_cast<double>(partners_);
    for (auto &[to, link] : links_) {
        const auto own = static_cast<double>(link.demand.bytes_left);
        link.bytes_per_s = static_cast<std::uint64_t>(rate * (own > 0 ? std::max(own / left, kLeastPart * equal) : equal));
    }
}

std::optional<UplinkShares::Share> UplinkShares::share_of(PeerId to) const {
    if (now_ < uneven_until_) return std::nullopt;
    const auto rate = pacer_ ? pacer_->limit() : std::nullopt;
    if (!rate) return Share{lanes_, {}};
    const auto found = links_.find(to);
    return Share{lanes_, found != links_.end() ? found->second.bytes_per_s : *rate / partners_};
}

}  // namespace pccl::peer
