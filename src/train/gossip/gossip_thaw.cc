// How parameters thaw in gossip, whose peers do not meet (trainer_thaw.cc).
//
// Each peer thaws at its next round, with its own values. It skips a model with other parameters, and sends that neighbour its
// own list. So all peers soon have the same parameters. In push-sum, a skipped share is lost as that of a lost peer is.
#include <algorithm>

#include <xxhash.h>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "train/gossip/gossip_trainer.h"
#include "train/simd/vector.h"

namespace pccl::train {

void GossipTrainer::fit_to_parameters() {
    corrected_.clear();
    for (const Parameter &p : parameters_)
        corrected_.push_back(config_.variance != pcclVarianceNone && p.count > 1 && !is_named(p.name, uncorrected_));
    variances_.assign(parameters_.size(), 0.0);
    received_.use(state_.sum, state_.size);
    shape_ = 0;
    for (const Parameter &p : parameters_)
        shape_ = XXH3_64bits_withSeed(p.name.data(), p.name.size(), shape_);
}

Status GossipTrainer::thaw_wanted() {
    std::vector<std::uint64_t> votes = thaw_votes(ThawVote::required, true), theirs(votes.size());
    const std::size_t bytes = theirs.size() * sizeof(std::uint64_t);
    pcclMessageInfo_t info{};
    while (collectives_->point_to_point()->receive(trainer_tags::kThaw, theirs.data(), bytes, 0, info))
        std::ranges::transform(votes, theirs, votes.begin(), std::ranges::max);
    return thaw_finite(votes);
}

/// The outer state must be finite, because a peer returns to it.
Status GossipTrainer::thaw_finite(std::span<const std::uint64_t> votes) {
    std::vector<Segment> added;
    PCCL_TRY(thaw_here(votes, &added));
    for (const Segment &segment : added) {
        if (first_not_finite(state_.parameters + segment.flat, segment.count) == segment.count) continue;
        return invalid("'" + parameters_[segment.parameter].name +
                       "' was frozen, and its first step has made it infinite or not a number. Start this peer again");
    }
    return {};
}

void GossipTrainer::send_thawed(const pcclPeerId_t &to) {
    await_thaw_post(0);
    if (thaw_post_) return;
    posted_votes_ = thaw_votes(ThawVote::required, false);
    const std::span<const std::byte> bytes = std::as_bytes(std::span(posted_votes_));
    std::uint64_t number = 0;
    if (collectives_->point_to_point()->post(to, trainer_tags::kThaw, bytes.data(), bytes.size(), config_.exchange_wait_ms,
                                             number))
        thaw_post_ = number;
}

void GossipTrainer::await_thaw_post(std::uint32_t timeout_ms) {
    while (thaw_post_) {
        if (collectives_->point_to_point()->await_post(*thaw_post_, timeout_ms).code() != pcclTimeout) thaw_post_.reset();
        if (timeout_ms != PCCL_FOREVER) return;
    }
}

/// Models that gossip has received and not yet mixed are dropped.
Status GossipTrainer::regrow(const std::function<Status(OuterState &, Growth &)> &grow) {
    stop();
    OuterState before;
    Growth growth;
    PCCL_TRY(grow(before, growth));
    fit_to_parameters();
    carry_over(growth, before.momentum, state_.momentum);
    norms_ = {};
    received_.clear();
    weights_ = 0.0;
    merged_now_ = oldest_age_ = 0;
    PCCL_TRY(arithmetic_->wait());
    if (pushes_sums()) {
        for (const Growth::Move &move : growth.moves)
            std::copy_n(before.sum + move.from, move.count, state_.sum + move.to);
        for (const Segment &segment : growth.added)
            add(state_.sum + segment.flat, state_.parameters + segment.flat, push_weight_, segment.count);
    }
    return open_mailbox();
}

}  // namespace pccl::train
