// The last, short round of an OuterTrainer.
//
// The peer makes the outer steps that the schedule has next, without inner steps between them, until each fragment has had one.
// Guarantee: up to its last average it makes the calls of a member that continues, so the others need not know that it ends.
#include "train/outer/outer_trainer.h"

namespace pccl::train {

Status OuterTrainer::conclude_with_last_round() {
    if (method_.is_local() || !participation_.missed_outcome()) return conclude();
    if (turns_) return end_by_plan();
    last_launches_ = 0;
    for (std::size_t i = 0; i < layout_.fragments.size(); ++i)
        last_launches_ += has_steps(i) ? 1 : 0;
    const std::uint64_t made = state_.counters.inner_steps;
    Status outcome = last_launches_ != 0 ? advance_to(rounds_->end(made + 1) - 1, false) : Status{};
    participation_.begin(Participation::Rounds::ending);
    if (outcome) outcome = make_last_rounds();
    participation_.end();
    state_.counters.inner_steps = made;
    PCCL_TRY(outcome);
    return conclude();
}

/// Whether the run has made inner steps since the fragment's last contribution. Members at the same step have the same answer.
bool OuterTrainer::has_steps(std::size_t fragment) const {
    const std::uint64_t step = state_.counters.inner_steps;
    if (step == quiet_at_) return false;
    return rounds_->adapts() ? round_steps_ != 0 && !participation_.is_late() : !rounds_->begins(fragment, step);
}

Status OuterTrainer::make_last_rounds() {
    std::uint64_t &step = state_.counters.inner_steps;
    while (last_launches_ != 0) {
        if (interrupted_) return interruption();
        step = rounds_->end(step + 1);  // the digest contains the step, and members that continue have this one
        PCCL_TRY(land_due());
        for (std::size_t i = 0; i < layout_.fragments.size() && last_launches_ != 0; ++i) {
            if (!rounds_->begins(i, step)) continue;
            PCCL_TRY(delayed() ? begin_delayed(i) : begin(i));
            --last_launches_;
        }
        rounds_->begun();
        if (last_launches_ != 0) PCCL_TRY(between_last_rounds());
    }
    return {};
}

/// Members that continue can admit newcomers here, which needs this peer. If all members end, newcomers keep waiting.
Status OuterTrainer::between_last_rounds() {
    if (!flights_.empty()) {
        const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
        participation_.set_others_continue(averager_->await_arrival().back().continues);
    }
    bool continues = participation_.others_continue();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::continuation, continues));
    return continues ? boundary() : Status{};
}

}  // namespace pccl::train
