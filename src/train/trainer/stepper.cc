// See train/trainer/stepper.h.
#include "train/trainer/stepper.h"

#include <utility>

#include "base/float_mode.h"
#include "base/trainer_tags.h"
#include "train/state/parameter_access.h"

namespace pccl::train {

bool Stepper::next_step_is_due() {
    look_at_deadline();
    look_at_membership();
    const bool is_decided = next_step_ == NextStep::leaves || next_step_ == NextStep::claims;
    const bool due = method_.is_due() || is_decided || (life_.trains() && deadline_.has_passed());
    if (!is_decided) next_step_ = due ? NextStep::undecided : NextStep::rests;
    return due;
}

void Stepper::look_at_deadline() {
    if (life_.trains() && deadline_.leaves_alone()) next_step_ = NextStep::leaves;
}

void Stepper::look_at_membership() {
    if (!life_.trains() || traits_.is_local() || next_step_ == NextStep::leaves) return;
    if (membership_.must_claim()) next_step_ = NextStep::claims;
}

Status Stepper::ask_island_about_deadline() {
    bool leaves = false;
    PCCL_TRY(deadline_.ask_island(leaves));
    if (leaves) next_step_ = NextStep::leaves;
    return {};
}

Status Stepper::check_end_of_round() const {
    if (config_.weighted) return method_.check_end_of_round();
    return Error{pcclInvalidUsage,
                 "pcclTrainerEndRound needs `weighted`, because peers then make different numbers of steps. Set `weighted`"};
}

Status Stepper::step(bool end_round) {
    const FloatMode mode;
    if (life_.is_closed()) return closed_error();
    if (life_.has_left()) {
        return Error{pcclInvalidUsage,
                     "this peer has left the run, on request or because that has ended. End the program, or call "
                     "pcclTrainerJoin to return"};
    }
    if (!life_.trains()) return Error{pcclInvalidUsage, "this peer is not in the run. Call pcclTrainerJoin first"};
    if (end_round) PCCL_TRY(check_end_of_round());
    PCCL_TRY(run_.check_may_step());
    reporter_.status().events = 0;
    const bool may_write = next_step_ != NextStep::rests || end_round;
    if (next_step_ == NextStep::rests) next_step_ = NextStep::undecided;
    deadline_.step_begins();
    if (may_write) look_at_deadline();
    if (may_write) look_at_membership();
    if (!traits_.is_local()) reporter_.meter().step(collectives_.clock().now());
    const Status outcome = make_step(end_round);
    reporter_.show_progress();
    deadline_.step_ends((reporter_.status().events & PCCL_TRAINER_OUTER_STEP) != 0);
    return departure_.depart_if_over(outcome, may_write);
}

Status Stepper::make_step(bool end_round) {
    PCCL_TRY(membership_.leave_on_failure(method_.attend()));
    PCCL_TRY(membership_.leave_on_failure(await_host_parameters(model_.parameters(), config_.stream)));
    const bool is_due_anyway = end_round || method_.is_known_due();
    // Otherwise an island need not agree on this step's outcome.
    const bool together = is_due_anyway || next_step_ == NextStep::leaves || next_step_ == NextStep::claims;
    // The other events of missed rounds belong to the step that changes the parameters.
    reporter_.status().events = together ? reporter_.take_missed_events() : reporter_.missed_events() & PCCL_TRAINER_MISSED_ROUND;
    const Busy busy(interrupts_);
    if (program_.hooks.prepare_tensors && !traits_.is_local())
        final_values_.roll().answer(model_.state().counters.inner_steps + 1);
    Status outcome = advance_or_rejoin(end_round, is_due_anyway);
    if (outcome && together && !traits_.is_local()) run_.report_progress(false);
    if (outcome && together) outcome = model_.arithmetic().wait_for_own_work();
    if (reporter_.status().events & PCCL_TRAINER_OUTER_STEP)
        collectives_.show(trainer_tags::kOuterStep, static_cast<double>(reporter_.current_status().outer_steps));
    const RunOrder order = outcome ? ending_.next_order() : RunOrder{};
    if (!together && consensus_.is_single_process() && !order.ends_training()) PCCL_TRY(ending_.obey(order));
    if (!together) return membership_.leave_on_failure(outcome ? ask_island_about_deadline() : std::move(outcome));
    return end_step(std::move(outcome), order, !is_due_anyway || !method_.may_depart());
}

Status Stepper::advance_or_rejoin(bool end_round, bool is_due) {
    if (interrupts_.is_raised()) return interruption();
    const bool claims = next_step_ == NextStep::claims;
    if (claims) next_step_ = NextStep::undecided;
    const bool is_last = traits_.is_gossip() ? (model_.state().counters.inner_steps + 1) % config_.sync_every == 0
                                             : method_.steps_to_outer_step() <= 1;
    const bool ends_round = is_due && (end_round || is_last || method_.most_seconds_to_outer_step() <= 0.0);
    ++program_.steps_made;
    Status outcome = membership_.in_run();
    if (outcome)
        outcome = method_.advance(end_round);
    else if (!epochs_)
        ++model_.state().counters.inner_steps;
    if (outcome && claims) outcome = collectives_.removal();
    if (!membership_.joins_again_after(outcome)) return outcome;
    return membership_.in_run() || claims || ends_round ? membership_.rejoin(outcome, ends_round) : Status{};
}

/// The processes of an island agree on the outcome, and on whether they leave or obey an order.
Status Stepper::end_step(Status outcome, RunOrder order, bool within_round) {
    bool leaves =
        next_step_ == NextStep::leaves || (method_.may_depart() && collectives_.leave_requested()) || deadline_.would_miss();
    if (outcome && leaves && deadline_.stays_for_newcomers()) {
        if (within_round && collectives_.news().is_alone) outcome = method_.serve_newcomers();
        leaves = !deadline_.stays_for_newcomers();
    }
    bool rests = method_.must_rest() && (program_.run_steps == 0 || model_.state().counters.inner_steps < program_.run_steps);
    bool acts = leaves || rests || order.kind != RunOrder::Kind::none;
    PCCL_TRY(membership_.leave_on_failure(consensus_.conclude(std::move(outcome), acts)));
    if (!acts) return {};
    PCCL_TRY(membership_.leave_on_failure(model_.arithmetic().wait()));
    std::uint64_t word = order.word();
    PCCL_TRY(membership_.leave_on_failure(consensus_.any(IslandConsensus::Topic::order, leaves)));
    PCCL_TRY(membership_.leave_on_failure(consensus_.largest(IslandConsensus::Topic::order, word)));
    order = RunOrder::of_word(word);
    PCCL_TRY(membership_.leave_on_failure(consensus_.any(IslandConsensus::Topic::order, rests)));
    if (rests && !leaves && order.kind == RunOrder::Kind::none) return membership_.leave_on_failure(method_.rest_and_return());
    return leaves && !order.ends_training() ? departure_.depart(within_round) : ending_.obey(order);
}

Status Stepper::synchronize(const std::string &attachment) {
    if (life_.is_closed()) return closed_error();
    if (!life_.trains()) return Error{pcclInvalidUsage, "this peer is not in the run. Call pcclTrainerJoin first"};
    Status outcome = method_.attend();
    if (outcome) outcome = await_host_parameters(model_.parameters(), config_.stream);
    reporter_.status().events = reporter_.take_missed_events();
    if (outcome) {
        const Busy busy(interrupts_);
        for (;;) {
            outcome = membership_.in_run() ? method_.show_model(attachment) : membership_.in_run();
            if (!membership_.joins_again_after(outcome)) break;
            outcome = membership_.rejoin(outcome, true);
            if (!outcome) break;
        }
        outcome = consensus_.conclude(outcome ? model_.arithmetic().wait() : outcome);
    }
    reporter_.show_progress();
    return departure_.depart_if_over(membership_.leave_on_failure(std::move(outcome)), true);
}

Status Stepper::sync_while_waiting(const std::string &attachment) {
    look_at_deadline();
    Status outcome = membership_.leave_on_failure(method_.attend());
    if (outcome) outcome = membership_.leave_on_failure(await_host_parameters(model_.parameters(), config_.stream));
    reporter_.status().events |= reporter_.take_missed_events();
    if (outcome) {
        const Busy busy(interrupts_);
        outcome = interrupts_.is_raised() ? interruption()
                  : membership_.in_run()  ? method_.sync_for_samples(attachment)
                                          : membership_.in_run();
        if (membership_.joins_again_after(outcome)) outcome = membership_.rejoin(outcome, true);
        if (outcome) run_.report_progress(false);
        if (outcome) outcome = model_.arithmetic().wait();
        const RunOrder order = outcome && ending_.next_order().ends_training() ? ending_.next_order() : RunOrder{};
        outcome = end_step(std::move(outcome), order, false);
    }
    reporter_.show_progress();
    return departure_.depart_if_over(std::move(outcome), true);
}

}  // namespace pccl::train
