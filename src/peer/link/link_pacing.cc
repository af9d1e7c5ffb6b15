// The lanes that a link over a long path uses, and their rates. See link.h.
#include <algorithm>

#include "peer/link/link.h"

namespace pccl::peer {

namespace {

/// Lanes are compared over one round trip, or over this time if it is longer.
constexpr Duration kLeastMeasured = std::chrono::milliseconds(50);
/// A lane is lagging if its rate is below this share of the mean lane's rate.
constexpr double kLaggingShare = 0.25;

}  // namespace

void Link::tune(Time now) {
    // An idle link makes no system calls. The last check before is the one that finds no outstanding bytes.
    if (producers_.empty() && resting_) return;
    if (!pacer_) pacer_.emplace(round_trip_);
    resting_ = producers_.empty();
    Pacer::Sample sample;
    sample.round_trip = Duration::max();
    LaneChoice::Work work;
    std::uint64_t outstanding = 0;
    Duration least = round_trip_;
    for (const auto &lane : lanes_) {
        Pace &pace = paces_[lane.get()];
        pace.outstanding = lane->outstanding_bytes();
        const auto health = lane->health();
        pace.delivered = lane->delivered_bytes(health);
        outstanding += pace.outstanding;
        sample.delivered += pace.delivered;
        if (!pace.rests) sample.round_trip = std::min(sample.round_trip, health ? health->round_trip : Duration(0));
        if (health && health->least_round_trip > Duration(0)) least = std::min(least, health->least_round_trip);
        if (health) sample.resent += health->resent;
        if (health) work.busy_us += static_cast<std::uint64_t>(health->busy.count());
        if (health) work.held_up_us += static_cast<std::uint64_t>((health->receiver_limited + health->buffer_limited).count());
        resting_ = resting_ && pace.outstanding == 0;
    }
    // The handshake can have waited in a queue. Only on a direct path does the kernel see the whole round trip.
    if (least < kLongPath && route_.way == wire::Way::direct) {
        round_trip_ = least;
        for (const auto &lane : lanes_) {
            lane->tune(limit_rate, UINT64_MAX);
            // With bbr, a short path whose connections are policed reaches only half of its rate.
            lane->tune(tune_before_connecting, options_.congestion_control);
        }
        return kick();
    }
    compare_lanes(now);
    work.delivered = sample.delivered;
    choose_lanes(work);
    sample.backlogged = std::ranges::all_of(lanes_, [&](const auto &lane) {
        const Pace &pace = paces_[lane.get()];
        return lane->backlogged() || pace.lags || pace.rests;
    });
    if (!producers_.empty()) kick();  // lanes that were held back may send now
    const bool has_queue = sample.round_trip > round_trip_ + std::max<Duration>(round_trip_ / 16, std::chrono::milliseconds(1));
    demand_ = {other(), sample, outstanding > 0 ? outstanding + producers_.bytes_left(*this) : 0, has_queue};
    if (follows_share()) return;
    pacer_->observe(now, sample);
    limit_lanes();
}

bool Link::spreads() const {
    return producers_.spreads() && round_trip_ >= kLongPath && !lanes_.empty() && lanes_.front()->follows_rate();
}

void Link::set_share(const std::optional<UplinkShares::Share> &share) {
    share_ = share;
    if (!spreads()) return;
    rest_lanes();
    limit_lanes();
}

/// Links that share an uplink together use as many lanes as one link would. More connections get very unequal shares of it, and
/// the operation waits for the slowest one.
std::size_t Link::lanes_in_use() const {
    if (follows_share() && lanes_asked_ == 0) return std::min(share_->lanes, lanes_.size());
    const std::size_t share = lanes_asked_ > 0 ? lanes_.size() : (lanes_.size() + links_on_uplink_ - 1) / links_on_uplink_;
    return std::min(share, lane_choice_->in_use());
}

void Link::limit_lanes() {
    const auto limit = follows_share() ? share_->bytes_per_s : pacer_->limit();
    const std::uint64_t each = limit ? *limit / lanes_in_use() : UINT64_MAX;
    if (std::exchange(lane_limit_, each) == each && limited_lanes_ == lanes_.size()) return;
    limited_lanes_ = lanes_.size();
    for (const auto &lane : lanes_)
        lane->tune(limit_rate, each);
}

void Link::choose_lanes(const LaneChoice::Work &work) {
    if (!lane_choice_ || lane_choice_->lanes() != lanes_.size())
        lane_choice_.emplace(lanes_.size(), lanes_asked_ > 0 || !lanes_.front()->follows_rate());
    if (lane_choice_->observe(pacer_->limit().has_value(), work)) pacer_.emplace(round_trip_);
    rest_lanes();
}

/// Decides which lanes rest. Lagging lanes do not count as used.
void Link::rest_lanes() {
    std::size_t left = lanes_in_use();
    for (const auto &lane : lanes_) {
        Pace &pace = paces_[lane.get()];
        pace.rests = !pace.lags && left == 0;
        if (!pace.lags && left > 0) --left;
    }
}

/// Finds the lanes that are much slower than the others.
void Link::compare_lanes(Time now) {
    const Duration passed = now - compared_, least = std::max(round_trip_, kLeastMeasured);
    if (passed < least && !resting_) return;  // when the link becomes idle, the measurement ends at once
    compared_ = now;
    double sum = 0;
    for (auto &[lane, pace] : paces_) {
        const bool busy = pace.outstanding > 0;
        if (busy && pace.busy && passed < 4 * least) {
            const double achieved =
                static_cast<double>(pace.delivered - pace.at_last) * 1e6 / static_cast<double>(passed.count());
            pace.bytes_per_s = pace.bytes_per_s == 0 ? achieved : (pace.bytes_per_s + achieved) / 2;
        }
        pace.at_last = pace.delivered;
        pace.busy = busy;
        sum += pace.bytes_per_s;
    }
    for (auto &[lane, pace] : paces_) {
        pace.lags = pace.bytes_per_s > 0 && pace.bytes_per_s < kLaggingShare * sum / static_cast<double>(lanes_.size());
    }
}

/// A resting lane takes no frames. A lagging lane takes no more than it will deliver soon, so that operations do not wait for it
/// at their end.
bool Link::holds_back(Lane &lane) {
    const auto pace = paces_.find(&lane);
    if (pace == paces_.end()) return false;
    if (pace->second.rests) return true;
    if (!pace->second.lags) return false;
    const std::uint64_t outstanding = lane.outstanding_bytes();
    const double soon = pace->second.bytes_per_s * std::chrono::duration<double>(round_trip_ + kLeastMeasured).count();
    return outstanding > 0 && static_cast<double>(outstanding) > soon;
}

void Link::add_producer(Producer *producer) {
    producers_.add(producer);
    if (round_trip_ < kLongPath || lanes_.empty()) return;
    links_on_uplink_ = producers_.links_on_uplink();
    if (!pacer_) pacer_.emplace(round_trip_);
    if (!lane_choice_) choose_lanes({});
    rest_lanes();
    limit_lanes();
}

}  // namespace pccl::peer
