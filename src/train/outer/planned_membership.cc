// Admissions and exact checkpoints of Schedule::planned.
//
// The members regroup between two turns, when no average is in flight. Guarantee: they offer the same inner step in that
// synchronization, and each program keeps its own until its next step.
#include <algorithm>

#include "train/outer/outer_trainer.h"

namespace pccl::train {

Status OuterTrainer::admit_between_turns(bool &synchronized) {
    Turns &t = *turns_;
    if (t.plan.syncs < t.admits_from) return {};
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    Regrouping needs;
    PCCL_TRY(membership_->newcomers_wait(needs.admits));
    PCCL_TRY(add_needs(needs));
    if (!needs) {
        t.prevented = 0;
        return {};
    }
    const bool prevents = is_absent() && shares_tensors();  // the program may be changing them
    if (prevents && ++t.prevented > Admission::kMostSkipped && consensus_.is_single_process() &&
        now() - t.pace.next_step_at() > Turns::kLongAbsence)
        return leave_for_newcomers();
    announce_turn();
    const std::uint64_t own_step = state_.counters.inner_steps;
    const auto vote = [](bool flag) -> std::uint64_t { return flag ? 1 : 0; };
    // A synchronization before a thaw would replace the members' steps.
    std::array votes{std::max(own_step, t.run_step), vote(prevents || t.wish == Wish::end), vote(wants_thaw() && !needs.thaws),
                     vote(source_ && source_->awaits_follower())};
    PCCL_TRY(membership_->highest(votes));
    for (std::uint64_t &word : votes)
        PCCL_TRY(consensus_.largest(IslandConsensus::Topic::catching_up, word));
    const auto [run_step, is_prevented, awaits_thaw, is_behind] = votes;
    if (is_prevented != 0) t.admits_from = t.plan.syncs + kSyncsPerRound - 1;  // each vote blocks the programs
    if (admission_.postpones(is_behind != 0) || awaits_thaw != 0) needs.admits = false;
    if (is_prevented != 0 || !needs) return {};

    t.prevented = 0;
    agreed_step_ = t.run_step = run_step;
    SyncResult result;
    Status outcome = regroup(needs, result);
    agreed_step_.reset();
    synchronized = result.synchronized;
    return outcome ? consensus_.any(IslandConsensus::Topic::turn, synchronized) : outcome;
}

Status OuterTrainer::restart_turns(const SyncResult &result) {
    Turns &t = *turns_;
    if (result.founded) t.plan = {};
    t.plan.step = t.run_step = inner_progress();
    t.plan.next_sync_at = t.run_step + 1;
    t.plan.members = t.admits_from = 0;
    t.arrived_at = now();
    if (result.newcomer) t.pace.call_ends(now(), 0.0);
    if (!result.newcomer && !result.replaced) return {};
    t.lags.fill(Turns::Lag::none);
    std::fill_n(t.lags.begin(), layout_.fragments.size(), Turns::Lag::spoiled);
    if (!is_absent()) merge_turns();
    if (!result.own) return {};
    result.own->get("unsent", &t.unsent);
    for (std::size_t i = 0; i < layout_.fragments.size(); ++i)
        t.fall_behind(i);
    PCCL_TRY(arithmetic_->wait());
    return result.own->get_buffer("left", state_.base);
}

/// It does not wait for the average in flight. If the parameters lack no outer step, they differ from the outer ones by the steps
/// that must be sent, including those in flight.
void OuterTrainer::keep_turns(OwnState &own) const {
    const Turns &t = *turns_;
    std::array unsent = t.unsent;
    if (t.lags_behind()) {
        own.refer_to("left", state_.base, state_.size * sizeof(float));
    } else if (!flights_.empty()) {
        Turns::Unsent &again = unsent.at(flights_.front().fragment);
        again = {again.steps + t.sent.steps, again.weight + t.sent.weight};
    }
    own.put("unsent", &unsent);
}

}  // namespace pccl::train
