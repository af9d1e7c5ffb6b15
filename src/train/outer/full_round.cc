// A *full round* of Schedule::planned: all fragments are averaged in a row, and each program then takes the same model.
//
// A program asks for one before an evaluation and at its end. The average of a turn carries that wish to all members.
// Guarantee: a peer makes no further turn until its program has taken the model, unless that is very late. The other programs do
// not wait for that: they continue, and only their next average is late.
#include <pccl/extend.h>

#include "train/outer/outer_trainer.h"

namespace pccl::train {

/// A full round that another member has asked for serves this program too, unless it was for an earlier step.
Status OuterTrainer::ask_for_full_round(Wish wish) {
    Turns &t = *turns_;
    const auto until_held = [&]() -> Status {
        if (participation_.step(true)) PCCL_TRY(participation_.take_missed_outcome());
        for (;;) {
            if (interrupted_) return interruption();
            PCCL_TRY(land_turn());
            if (t.stage == Turns::Stage::holding) {
                PCCL_TRY(take_model());
                if (has_present_model()) return {};
            }
            merge_turns();
            PCCL_TRY(begin_turn());
        }
    };
    t.wish = wish;
    Status outcome = until_held();
    t.wish = Wish::none;
    t.offered.clear();
    t.pace.call_ends(now(), 0.0);
    return outcome;
}

/// After the turn that has carried the wish.
Status OuterTrainer::complete_full_round() {
    Turns &t = *turns_;
    t.held = std::move(t.verdict.attachment);
    std::uint64_t next_step = t.verdict.wish_step + 1;
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::step, next_step));
    t.wish_step = next_step - 1;
    for (std::uint32_t turn = 1; turn < kSyncsPerRound; ++turn) {
        if (!is_absent()) merge_turns();
        PCCL_TRY(launch_turn());
        PCCL_TRY(settle_turn());
    }
    // Programs that count their own steps come to their ends a little later, and must find this model there.
    if (t.granted == Wish::end) t.plan.next_sync_at = t.plan.step + kSyncsPerRound * (t.plan.interval + 1);
    t.stage = Turns::Stage::holding;
    return {};
}

/// The others call for a turn. A program that hangs must not stop them for ever.
Status OuterTrainer::end_long_hold() {
    bool is_long = now() - turns_->pace.next_step_at() > Turns::kLongAbsence;
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::lateness, is_long));
    if (!is_long) return {};
    warn("evaluation", 0, "this program misses an evaluation of the run, because it has made no step for a minute");
    turns_->stage = Turns::Stage::open;
    return {};
}

bool OuterTrainer::has_present_model() const {
    const Turns &t = *turns_;
    return t.shown_at == steps_made_ && t.shown_for >= state_.counters.inner_steps;
}

bool OuterTrainer::has_final_model() const {
    return turns_->granted == Wish::end && run_steps_ != 0 && turns_->run_step >= run_steps_;
}

/// Steps that the full round has missed move to `state_.base`, from where the next merge takes them back.
Status OuterTrainer::take_model() {
    Turns &t = *turns_;
    merge_turns();
    t.stage = Turns::Stage::open;
    if (thawing_ != Thawing::never) PCCL_TRY(thaw_parameters());
    for (const Fragment &fragment : layout_.fragments) {
        float *const own = state_.base + fragment.first;
        if (t.unsent.at(index_of(fragment)).steps == 0 || arithmetic_->subtract(fragment, state_.base, own) != fragment.count) {
            renew(fragment);
            continue;
        }
        publish(fragment);
        arithmetic_->multiply(own, -1.0F, fragment.count);
        static_cast<void>(arithmetic_->subtract(fragment, state_.base, own));
        arithmetic_->multiply(own, -1.0F, fragment.count);
        t.fall_behind(index_of(fragment));
    }
    t.attachment = std::exchange(t.held, {});
    t.shown_at = steps_made_;
    t.shown_for = t.granted == Wish::end ? kNoWishStep : t.wish_step;
    status_.events |= PCCL_TRAINER_RUN_MODEL;
    return {};
}

Status OuterTrainer::show_model(const std::string &attachment) {
    if (has_present_model()) return {};
    turns_->offered = attachment;
    return ask_for_full_round(Wish::model);
}

/// The other members may have ended with the last full round, and a further one would give this peer a model of its own.
Status OuterTrainer::end_by_plan() {
    const Turns &t = *turns_;
    const bool is_last = t.granted == Wish::end || (t.granted == Wish::model && has_present_model());
    if (t.stage != Turns::Stage::open || !is_last) PCCL_TRY(ask_for_full_round(Wish::end));
    return conclude();
}

}  // namespace pccl::train
