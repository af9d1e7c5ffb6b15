// See lane_search.h.
#include "peer/link/lane_search.h"

#include <algorithm>
#include <cmath>
#include <limits>

namespace pccl::peer {

namespace {

/// The larger number of lanes must be faster by this factor. A smaller difference can be noise.
constexpr double kLeastLaneGain = 1.2;
/// A measurement takes 50 ms or more, so the longest pause is a minute or more of sending.
constexpr int kShortestLanePause = 8;
constexpr int kLongestLanePause = 1024;

/// A link without a backlog counts as infinitely fast: its lanes are enough.
bool is_faster(double rate, double other) { return !std::isinf(other) && rate >= kLeastLaneGain * other; }

}  // namespace

void LaneSearch::Pause::count() { left_ = std::max(0, left_ - 1); }

void LaneSearch::Pause::begin_longer() {
    last_ = std::clamp(2 * last_, kShortestLanePause, kLongestLanePause);
    left_ = last_;
}

void LaneSearch::observe(std::optional<double> bytes_per_s, std::size_t most) {
    const double rate = bytes_per_s.value_or(std::numeric_limits<double>::infinity());
    if (state_ == State::steady) {
        kept_rate_ = rate;
        before_more_.count();
        before_fewer_.count();
    } else {
        end_trial(rate);
    }
    // The measurement of a failed trial says nothing about the lanes to which the link has returned.
    if (lanes_ == kept_lanes_) return begin_trial(most);
    lanes_ = kept_lanes_;
}

void LaneSearch::begin_trial(std::size_t most) {
    if (before_more_.is_over() && !std::isinf(kept_rate_) && lanes_ < most) {
        state_ = State::tries_more;
        lanes_ = std::min(2 * lanes_, most);
    } else if (before_fewer_.is_over() && lanes_ > 1) {
        state_ = State::tries_fewer;
        lanes_ = (lanes_ + 1) / 2;
    }
}

void LaneSearch::end_trial(double rate) {
    const bool tried_more = state_ == State::tries_more;
    const bool has_succeeded = tried_more ? is_faster(rate, kept_rate_) : !is_faster(kept_rate_, rate);
    state_ = State::steady;
    if (!has_succeeded) return (tried_more ? before_more_ : before_fewer_).begin_longer();
    kept_lanes_ = lanes_;
    kept_rate_ = rate;
    // Fewer lanes can seem enough while another link of the ring is slow. So the next backlog begins a trial of more at once.
    before_more_ = {};
    if (tried_more) before_fewer_.begin_longer();
}

}  // namespace pccl::peer
