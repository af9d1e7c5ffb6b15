// Finds contributions that are far larger than most others, from two small reductions. Pure.
//
// The summary of an average gives all members the largest and the smallest norm. Only if these are far apart, the members vote:
// each states whether its own norm is far below the largest. A majority leaves the largest contribution out.
// Guarantee: a verdict depends on reduced values and on the own norm only, and it names at least the largest contribution.
#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstdint>
#include <limits>

namespace pccl::train {

/// Sound peers differ by up to about four: a fresh Adam makes larger steps than one that has seen many gradients.
constexpr double kOutlierFactor = 8.0;

/// The norm of a pseudo-gradient and its inner steps. The order of the words is that of the norms.
class Movement {
public:
    Movement() = default;
    explicit Movement(std::uint64_t word) : word_(word) {}
    /// A norm that is not a number counts as 0: the check for values that are not finite leaves that contribution out.
    Movement(double norm, std::uint64_t steps) {
        const double bounded = norm > 0.0 ? std::min<double>(norm, std::numeric_limits<float>::max()) : 0.0;
        const std::uint64_t bits = std::bit_cast<std::uint32_t>(static_cast<float>(bounded));
        if (bits != 0) word_ = bits << 32U | std::clamp<std::uint64_t>(steps, 1, UINT32_MAX);
    }

    /// False for a peer that has not moved.
    explicit operator bool() const { return word_ != 0; }
    std::uint64_t word() const { return word_; }
    double norm() const { return std::bit_cast<float>(static_cast<std::uint32_t>(word_ >> 32U)); }
    double steps() const { return static_cast<std::uint32_t>(word_); }
    /// The largest norm that this peer could have with the steps of `other`.
    double norm_beside(Movement other) const { return norm() * std::max(1.0, other.steps() / steps()); }

private:
    std::uint64_t word_ = 0;
};

class OutlierVote {
public:
    enum Sum { kMoved, kFarBelow, kTheirNorms, kSums };
    using Ballot = std::array<double, kSums>;

    OutlierVote(Movement own, Movement largest) : own_(own), largest_(largest) {}

    static bool is_needed(std::uint32_t contributions, Movement smallest, Movement largest) {
        return contributions >= 3 && largest && largest.norm() > kOutlierFactor * smallest.norm();
    }
    /// The members add up their ballots.
    Ballot ballot() const {
        if (!own_) return {};
        return is_far_below() ? Ballot{1.0, 1.0, own_.norm_beside(largest_)} : Ballot{1.0, 0.0, 0.0};
    }
    /// Peers that have not moved join a majority, but they alone show no usual norm.
    static bool finds_outlier(std::uint32_t contributions, const Ballot &sums) {
        return sums[kFarBelow] >= 1 && 2 * (sums[kFarBelow] + contributions - sums[kMoved]) > contributions;
    }
    /// With an outlier: the largest norm as a multiple of the majority's mean, and whether this peer is left out.
    double ratio(const Ballot &sums) const { return largest_.norm() / usual(sums); }
    bool excludes_this_peer(const Ballot &sums) const {
        if (own_.word() == largest_.word()) return true;
        const double norm = own_.norm() * std::min(1.0, largest_.steps() / std::max(own_.steps(), 1.0));
        return own_ && !is_far_below() && norm > kOutlierFactor * usual(sums);
    }

private:
    bool is_far_below() const { return kOutlierFactor * own_.norm_beside(largest_) < largest_.norm(); }
    static double usual(const Ballot &sums) { return sums[kTheirNorms] / sums[kFarBelow]; }

    Movement own_, largest_;
};

}  // namespace pccl::train
