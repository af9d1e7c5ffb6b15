// See train/average/contribution_summary.h.
#include "train/average/contribution_summary.h"

#include <algorithm>
#include <bit>
#include <cmath>

#include "base/trainer_tags.h"
#include "train/average/averager.h"

namespace pccl::train {
namespace {

/// In usual norms. A schedule by epochs can multiply the rate by a thousand at once.
constexpr double kLargestJump = 1e6;  // a warm-up by epochs can begin at a rate of 1e-7

std::uint64_t microseconds(double seconds) { return static_cast<std::uint64_t>(seconds * 1e6); }

}  // namespace

ContributionSummary::ContributionSummary(const Contribution &c, std::uint64_t self, std::vector<std::uint64_t> extra)
    : verify_(c.verify), own_left_out_(c.not_finite != kAllFinite), own_stale_(c.stale), measures_(c.plan != nullptr),
      weighted_(c.weighted), is_uneven_(c.is_uneven), may_jump_(c.may_jump), by_tree_(c.summary_by_tree), tolerance_(c.tolerance),
      clipped_before_(c.norms.clipped), vote_tag_(c.tag + trainer_tags::kSizes), first_extra_(measures_ ? kWords : kLargest),
      words_(first_extra_), given_{} {
    words_[kDigest] = c.digest;
    words_[kComplement] = ~c.digest;
    words_[kNonFinite] = own_left_out_ ? NonFiniteElement(self, c.not_finite).word() : 0;
    words_[kAverageTime] = c.average_s > 0.0 ? ~microseconds(c.average_s) : 0;  // the maximum of complements is the minimum
    words_[kStepTime] = microseconds(c.step_s);
    words_[kContinues] = !c.last ? 2 : c.very_last ? 0 : 1;
    words_[kThaws] = c.thaws ? 1 : 0;
    words_[kStops] = c.order.ends_training() ? c.order.word() : static_cast<std::uint64_t>(c.stop);
    if (measures_) {
        words_[kOutlier] = c.clipped_by ? self : 0;
        words_[kRunSteps] = c.run_steps;
        words_[kSteps] = c.is_measured() ? c.steps : 0;
        words_[kLastNorm] = c.norms.last.word();
        words_[kPeakNorm] = c.norms.peak.word();
        words_[kOtherNorm] = c.other_norm.word();
        words_[kInnerMemory] = c.inner_memory;
        words_[kLeastDivisor] = c.missing() ? 0 : std::bit_cast<std::uint64_t>(c.least_divisor);
    }
    words_.insert(words_.end(), extra.begin(), extra.end());
    highest_.resize(words_.size());
    given_[kCounts] = c.missing() ? 0.0 : 1.0;
    given_[kWeight] = c.missing() ? 0.0 : static_cast<double>(static_cast<float>(c.weight));
    given_[kWeightSquares] = given_[kWeight] * given_[kWeight];
    given_[kWeightedSteps] = given_[kWeight] * static_cast<double>(c.steps);
    given_[kReservedWeight] = c.reserved_weight;
    given_[kPrograms] = c.by_program && !c.missing() ? 1.0 : 0.0;
    given_[kStale] = own_stale_ ? 1.0 : 0.0;
    given_[c.entering ? kEntering : kLate] = c.late ? 1.0 : 0.0;
    given_[kDropped] = c.clipped_by == 0.0F ? 1.0 : 0.0;
    given_[kOutliers] = c.clipped_by ? 1.0 : 0.0;
    if (measures_ && !c.missing()) set_movement(c.movement);
}

/// A program whose partners all pause trains as it does alone.
double ContributionSummary::reserved_weights() const {
    const double least = measures_ && sums_[kPrograms] > 1.0 ? std::bit_cast<double>(highest_[kLeastDivisor]) : 0.0;
    return std::max(sums_[kReservedWeight], least - sums_[kWeight]);
}

void ContributionSummary::set_movement(Movement movement) {
    movement_ = given_[kOutliers] != 0.0 ? Movement() : movement;
    given_[kMoved] = movement_ ? 1.0 : 0.0;
    given_[kJumps] = may_jump_ ? given_[kMoved] : 0.0;
    given_[kMovedNorms] = movement_.norm();
    words_[kLargest] = movement_.word();
    words_[kSmallest] = movement_ ? ~movement_.word() : 0;
    given_[kSquares] = (weighted_ ? given_[kWeight] : 1.0) * movement.norm() * movement.norm();
    given_[kNoiseSquares] = given_[kWeight] * given_[kSquares];
}

void ContributionSummary::add_to(OperationBatch &ops, std::uint64_t tag) {
    const auto add = [&](const void *send, void *recv, const pcclReduceDescriptor_t &what) {
        ops.add({.send = send, .recv = recv, .descriptor = what, .by_tree = by_tree_});
    };
    add(given_.data(), sums_.data(),
        describe_reduce(is_uneven_  ? kSums
                        : measures_ ? kWeightedSteps
                                    : kSquares,
                        pcclSum, tag, pcclDouble));
    add(words_.data(), highest_.data(), describe_reduce(words_.size(), pcclMax, tag + 1, pcclUint64));
}

Result<std::uint32_t> ContributionSummary::run(OperationBatch &ops, Average &out) {
    const auto outcome = ops.run(out);
    const bool alone = outcome.code() == pcclTooFewPeers;
    if (!alone && !outcome) return outcome.error();
    if (alone) {
        out.world = 1;
        sums_ = given_;
        highest_ = words_;
    }
    const std::uint32_t members = alone ? 1 : ops.members();
    count(members, out);
    if (measures_) PCCL_TRY(guard(ops.collectives(), members, out));
    return members;
}

/// In an uneven average, a member without steps says nothing about the usual size.
std::uint32_t ContributionSummary::voters_of(const Average &average) const {
    return is_uneven_ ? static_cast<std::uint32_t>(sums_[kMoved])
                      : average.counted + average.outliers.dropped - average.outliers.count;
}

/// Each failure has one more contribution clipped, so the repetitions end. A peer that has no others to wait for is not judged.
Status ContributionSummary::guard(Collectives &collectives, std::uint32_t members, Average &out) const {
    const Movement smallest(~highest_[kSmallest]), largest(highest_[kLargest]);
    out.norms = {Movement(highest_[kLastNorm]), Movement(highest_[kPeakNorm]), clipped_before_};
    double usual = 0.0;
    // Only one peer may have data for a fragment, such as the labels of a head. It then moves about as far as other fragments do.
    const auto is_near = [&](Movement peak) { return peak && largest.norm() < 2.0 * peak.norm_beside(largest); };
    const bool is_as_before = (is_uneven_ && is_near(out.norms.peak)) || is_near(Movement(highest_[kOtherNorm]));
    if (!is_as_before && OutlierVote::is_needed(voters_of(out), smallest, largest)) {
        const auto voted = vote(collectives, members, out);
        if (!voted) return voted.error();
        usual = *voted;
    } else if (sums_[kMoved] == 2.0 ? smallest.word() != largest.word()
                                    : sums_[kMoved] == 1.0 && (out.late != 0 || (is_uneven_ && members > 1))) {
        NormHistory known = out.norms;
        // Only the timing has prevented a vote. The other fragments then stand in for the earlier rounds of an unused one.
        if (!known.last && is_uneven_ && members > 2 && sums_[kMoved] == 2.0 && highest_[kOtherNorm] != 0)
            known.last = Movement(std::max(highest_[kOtherNorm], smallest.word()));
        usual = OutlierVote::usual_among_few(smallest, largest, known);
    }
    // A second contribution shows whether the rate has jumped.
    const double tolerance = sums_[kMoved] == 1.0 && sums_[kJumps] != 0.0 ? kLargestJump : tolerance_;
    if (usual == 0.0 || is_as_before || largest.norm() < tolerance * usual) {
        const bool lacks_majority = out.outliers.count != 0 && out.counted <= 2;  // the clipped norm then counts as usual
        out.norms.add(
            {lacks_majority ? std::sqrt(out.measures.peer_square) : sums_[kMovedNorms] / sums_[kMoved], highest_[kSteps]});
        if (movement_) out.norms.clipped = 0;
        return {};
    }
    out.outliers.ratio = std::max(out.outliers.ratio, largest.norm() / usual);
    if (OutlierVote(movement_, largest).names_this_peer(usual)) {
        out.outliers.own = true;
        out.outliers.own_scale = scale_to(movement_, out.norms.allow(movement_, usual, out.counted > 2));
        out.outliers.own_movement = {out.outliers.own_scale * movement_.norm(), 1};
    }
    return Error{pcclRankConnectionLost, "the average was not repeated after a contribution was clipped"};
}

/// Returns the usual norm if there is an outlier, and otherwise 0.
Result<double> ContributionSummary::vote(Collectives &collectives, std::uint32_t members, Average &out) const {
    const OutlierVote vote(movement_, Movement(highest_[kLargest]));
    const OutlierVote::Ballot own = vote.ballot();
    OutlierVote::Ballot sums{};
    OperationBatch ops(collectives);
    ops.add({own.data(), sums.data(), describe_reduce(own.size(), pcclSum, vote_tag_, pcclDouble)});
    const std::uint32_t world = out.world;
    Status outcome = ops.run(out);
    out.world = world;
    if (outcome.code() == pcclTooFewPeers || (outcome && ops.members() != members))
        return Error{pcclRankConnectionLost, "a peer was lost while the contributions were compared"};
    PCCL_TRY(outcome);
    return OutlierVote::finds_outlier(voters_of(out), sums) ? OutlierVote::usual(sums) : 0.0;
}

void ContributionSummary::count(std::uint32_t members, Average &out) const {
    out.counted = static_cast<std::uint32_t>(sums_[kCounts]);
    out.weight = sums_[kWeight];
    out.late = static_cast<std::uint32_t>(sums_[kLate]);
    out.entering = static_cast<std::uint32_t>(sums_[kEntering]);
    out.outliers.count = static_cast<std::uint32_t>(sums_[kOutliers]);
    out.outliers.dropped = static_cast<std::uint32_t>(sums_[kDropped]);
    out.outliers.peer = measures_ ? highest_[kOutlier] : 0;
    const Movement last(measures_ ? highest_[kLastNorm] : 0);
    out.measures = {.peers = weighted_ ? sums_[kWeight] * sums_[kWeight] / sums_[kWeightSquares] : sums_[kCounts],
                    .peer_square = sums_[kSquares] / sums_[weighted_ ? kWeight : kCounts],
                    .run_steps = measures_ ? highest_[kRunSteps] : 0,
                    .ends_run = highest_[kContinues] != 2,
                    .steps = measures_ ? highest_[kSteps] : 0,
                    .mean_steps = sums_[kWeight] > 0.0 ? sums_[kWeightedSteps] / sums_[kWeight] : 0.0,
                    .largest_norm = measures_ ? Movement(highest_[kLargest]).norm() : 0.0,
                    .last_norm = last ? last.norm_beside({1.0, highest_[kSteps]}) : 0.0,
                    .noise_square = sums_[kWeight] > 0.0 ? sums_[kNoiseSquares] / (sums_[kWeight] * sums_[kWeight]) : 0.0,
                    .inner_memory = measures_ ? highest_[kInnerMemory] : 0};
    out.words.assign(highest_.begin() + static_cast<std::ptrdiff_t>(first_extra_), highest_.end());
    out.factors.reset();
    out.left_out = members - out.counted - out.late - out.entering - out.outliers.dropped;
    out.non_finite = NonFiniteElement(highest_[kNonFinite]);
    out.own_left_out = own_left_out_;
    const auto stale = static_cast<std::uint32_t>(sums_[kStale]);
    out.stale = stale != 0 && stale < members;  // at least one member must have a state to send
    out.own_stale = out.stale && own_stale_;
    out.diverged = verify_ && highest_[kDigest] != ~highest_[kComplement];
    out.nothing = out.counted == 0;
    out.average_s = highest_[kAverageTime] == 0 ? 0.0 : 1e-6 * static_cast<double>(~highest_[kAverageTime]);
    out.step_s = 1e-6 * static_cast<double>(highest_[kStepTime]);
    out.continues = highest_[kContinues] == 2;
    out.is_last = highest_[kContinues] == 0;
    out.thaws = highest_[kThaws] != 0;
    out.stop = highest_[kStops] <= static_cast<std::uint64_t>(Stop::finishes) ? static_cast<Stop>(highest_[kStops]) : Stop::none;
    out.order = RunOrder::of_word(highest_[kStops]);
    out.overflow = out.step_overflow = kAllFinite;
}

}  // namespace pccl::train
