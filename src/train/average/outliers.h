// Finds contributions that are far larger than most others, from two small reductions. Pure.
//
// The summary of an average gives all members the largest and the smallest norm. Only if these are far apart, the members vote:
// each states whether its own norm is far below the largest. A majority has the largest contribution clipped.
// With fewer than three contributions, the norms of earlier rounds must agree.
// Guarantee: a verdict depends on reduced values and on the own norm only, and it names at least the largest contribution.
#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstdint>
#include <limits>

namespace pccl::train {

/// A contribution is far larger than another if its norm is more than this many times as large. Healthy peers differ by up to
/// about four, because a fresh Adam makes larger steps than one that has seen many gradients.
constexpr double kOutlierFactor = 8.0;

/// The norm of a pseudo-gradient and its number of inner steps, packed into one word. The words sort in the order of the norms.
class Movement {
public:
    Movement() = default;
    explicit Movement(std::uint64_t word) : word_(word) {}
    /// A NaN norm counts as 0, because the check for values that are not finite leaves that contribution out.
    Movement(double norm, std::uint64_t steps) {
        const double bounded = norm > 0.0 ? std::min<double>(norm, std::numeric_limits<float>::max()) : 0.0;
        const std::uint64_t bits = std::bit_cast<std::uint32_t>(static_cast<float>(bounded));
        if (bits != 0) word_ = bits << 32U | std::clamp<std::uint64_t>(steps, 1, UINT32_MAX);
    }

    /// Returns whether the peer has moved, which means that the norm is not 0.
    explicit operator bool() const { return word_ != 0; }
    std::uint64_t word() const { return word_; }
    double norm() const { return std::bit_cast<float>(static_cast<std::uint32_t>(word_ >> 32U)); }
    double steps() const { return static_cast<std::uint32_t>(word_); }
    /// Returns the largest norm that this peer could have if it had made as many steps as `other`.
    double norm_beside(Movement other) const { return norm() * std::max(1.0, other.steps() / steps()); }
    bool is_far_below(Movement other) const { return !*this || kOutlierFactor * norm_beside(other) < other.norm(); }

private:
    std::uint64_t word_ = 0;
};

/// The norms of one fragment's earlier rounds, as one peer remembers them. The summary of an average gives all members the
/// largest `last` and `peak`, so a newcomer needs no history. Exact checkpoints contain this struct's bytes.
struct NormHistory {
    /// The usual norm of a contribution in the last round.
    Movement last;
    /// The largest usual norm of any round.
    Movement peak;
    /// The number of consecutive contributions of this peer that were clipped, or kWrong.
    std::uint64_t clipped = 0;
    /// The value of `clipped` after a contribution that was far larger than any healthy peer could make.
    static constexpr std::uint64_t kWrong = UINT64_MAX;

    void add(Movement usual) {
        if (!usual) return;
        last = usual;
        peak = Movement(std::max(peak.word(), usual.word()));
    }
    /// Counts an outlier of this peer, and returns the norm that it may keep. That norm grows with each round, because a peer
    /// with new data keeps moving about as far as all did earlier in the run. The growth has a cap only if a majority has
    /// outvoted the peer.
    double allow(Movement own, double usual, bool is_outvoted) {
        const double earlier = peak ? std::max(usual, peak.norm_beside(own)) : usual;
        if (own.norm() > kOutlierFactor * kOutlierFactor * earlier) clipped = kWrong;
        // Nothing is kept, because after a flipped bit, clipping would put a whole usual norm into one weight.
        if (clipped == kWrong) return 0.0;
        const double grown = usual * static_cast<double>(std::uint64_t{1} << std::min<std::uint64_t>(2 * clipped++, 62));
        return is_outvoted ? std::min(grown, std::max(earlier, 4.0 * usual)) : grown;
    }
};

/// Returns the factor that gives a contribution at most this norm. Returns 0 if its own norm has overflowed, and so is not known.
inline float scale_to(Movement own, double norm) {
    return own.norm() < std::numeric_limits<float>::max() ? static_cast<float>(std::min(1.0, norm / own.norm())) : 0.0F;
}

/// One member's part in the vote on whether the largest contribution to an average is an outlier.
class OutlierVote {
public:
    enum Sum { kMoved, kFarBelow, kTheirNorms, kSums };
    using Ballot = std::array<double, kSums>;

    OutlierVote(Movement own, Movement largest) : own_(own), largest_(largest) {}

    static bool is_needed(std::uint32_t contributions, Movement smallest, Movement largest) {
        return contributions >= 3 && largest && largest.norm() > kOutlierFactor * smallest.norm();
    }
    /// Judges one or two contributions, which are too few for a vote. Returns the usual norm if the largest is an outlier, and
    /// otherwise 0. A single one must exceed all earlier rounds, because no other can show that the learning rate has risen.
    static double usual_among_few(Movement smallest, Movement largest, const NormHistory &history) {
        if (!history.last) return 0.0;
        const Movement witness = smallest.word() == largest.word() ? history.peak : smallest;
        return witness.is_far_below(largest) && history.last.is_far_below(largest) ? history.last.norm_beside(largest) : 0.0;
    }
    /// Returns this member's vote. The members add up their ballots.
    Ballot ballot() const {
        if (!own_) return {};
        return is_far_below() ? Ballot{1.0, 1.0, own_.norm_beside(largest_)} : Ballot{1.0, 0.0, 0.0};
    }
    /// Returns whether a majority is far below the largest contribution. Peers that have not moved count towards that majority,
    /// but cannot form it alone, because they show no usual norm.
    static bool finds_outlier(std::uint32_t contributions, const Ballot &sums) {
        return sums[kFarBelow] >= 1 && 2 * (sums[kFarBelow] + contributions - sums[kMoved]) > contributions;
    }
    /// Returns the mean norm of the majority. Call it only if finds_outlier() is true.
    static double usual(const Ballot &sums) { return sums[kTheirNorms] / sums[kFarBelow]; }
    /// Returns whether this peer's contribution is clipped. Call it only if finds_outlier() is true.
    bool names_this_peer(double usual) const {
        if (own_.word() == largest_.word()) return true;
        const double norm = own_.norm() * std::min(1.0, largest_.steps() / std::max(own_.steps(), 1.0));
        return own_ && !is_far_below() && norm > kOutlierFactor * usual;
    }

private:
    bool is_far_below() const { return own_.is_far_below(largest_); }

    Movement own_;
    Movement largest_;
};

}  // namespace pccl::train
