// See lane_search.h.
#include "peer/link/lane_search.h"

#include <algorithm>

namespace pccl::peer {

namespace {

/// The larger number of lanes must be faster by this factor. A smaller difference can be noise.
constexpr double kLeastLaneGain = 1.2;
/// Links that share a card disturb the rates of each other, so a trial takes a large step, whose gain stands out.
constexpr std::size_t kLaneGrowth = 4;
/// A measurement takes 50 ms or more, so the longest pause is a minute or more of sending.
constexpr int kShortestPauseBeforeMore = 2;
/// A trial of too few lanes delays the whole call, and in two hops each pair of members makes its own trials. So they are rare.
constexpr int kShortestPauseBeforeFewer = 128;
constexpr int kLongestLanePause = 1024;
/// The best rate fades by this factor with each measurement. One slow measurement thus does not make the next trial look good.
constexpr double kFading = 0.95;
constexpr int kConfirmations = 4;

}  // namespace

void LaneSearch::Pause::count() { left_ = std::max(0, left_ - 1); }

void LaneSearch::Pause::begin_longer(int shortest) {
    last_ = std::clamp(2 * last_, shortest, kLongestLanePause);
    left_ = last_;
}

void LaneSearch::use_at_least(std::size_t lanes) {
    if (lanes <= least_lanes_) return;
    const std::size_t found = exceeds_least() ? kept_lanes_ : lanes_before_least_;
    // The rate and the failed trials so far describe fewer lanes.
    if (lanes > kept_lanes_) *this = {};
    least_lanes_ = lanes;
    lanes_before_least_ = std::min(found, lanes);
    kept_lanes_ = std::max(kept_lanes_, lanes);
    lanes_ = std::max(lanes_, lanes);
}

void LaneSearch::observe(LaneMeasurement measured, std::size_t most) {
    if (state_ == State::steady) {
        kept_rate_ = std::max(measured.bytes_per_s, kFading * kept_rate_);
        before_more_.count();
        before_fewer_.count();
        confirm(measured.bytes_per_s);
    } else {
        end_trial(measured);
    }
    // The measurement of a failed trial says nothing about the lanes to which the link has returned.
    if (lanes_ == kept_lanes_) return begin_trial(measured.has_backlog, most);
    lanes_ = kept_lanes_;
}

void LaneSearch::confirm(double rate) {
    if (!probation_) return;
    probation_->sum_of_rates += rate;
    if (++probation_->measurements < kConfirmations) return;
    if (probation_->sum_of_rates < kConfirmations * kLeastLaneGain * probation_->rate_before) {
        kept_lanes_ = std::max(probation_->lanes_before, least_lanes_);
        kept_rate_ = probation_->rate_before;
        before_more_.begin_longer(kShortestPauseBeforeMore);
    }
    probation_.reset();
}

void LaneSearch::begin_trial(bool has_backlog, std::size_t most) {
    if (before_more_.is_over() && has_backlog && lanes_ < most) {
        state_ = State::tries_more;
        lanes_ = std::min(kLaneGrowth * lanes_, most);
    } else if (before_fewer_.is_over() && lanes_ > least_lanes_) {
        state_ = State::tries_fewer;
        lanes_ = std::max((lanes_ + 1) / 2, least_lanes_);
    }
}

void LaneSearch::end_trial(LaneMeasurement measured) {
    const double rate = measured.bytes_per_s;
    const bool tried_more = state_ == State::tries_more;
    const bool has_succeeded =
        tried_more ? rate >= kLeastLaneGain * kept_rate_ : !measured.has_backlog || kLeastLaneGain * rate > kept_rate_;
    state_ = State::steady;
    if (!has_succeeded && tried_more) return before_more_.begin_longer(kShortestPauseBeforeMore);
    if (!has_succeeded) return before_fewer_.begin_longer(kShortestPauseBeforeFewer);
    probation_ = tried_more ? std::optional(Probation{kept_lanes_, kept_rate_}) : std::nullopt;
    kept_lanes_ = lanes_;
    kept_rate_ = rate;
    // Fewer lanes can seem enough while another link of the ring is slow. So the next backlog begins a trial of more at once.
    before_more_ = {};
    if (tried_more) before_fewer_.begin_longer(kShortestPauseBeforeFewer);
}

}  // namespace pccl::peer
