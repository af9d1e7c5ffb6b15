// See train/trainer/ending.h.
#include "train/trainer/ending.h"

#include <utility>

#include <pccl/extend.h>

#include "base/float_mode.h"
#include "train/run/runner_files.h"

namespace pccl::train {
namespace {

constexpr const char *kMissedEnd = "this peer does not have the final model, because the run has continued without it";
constexpr const char *kUnknownEnd =
    "this peer may not have the final model: no master can confirm that the run has not continued "
    "without it. If other peers have finished the run, use their model";

}  // namespace

void Ending::stop_for(StopCause cause) {
    if (cause != StopCause::halt)
        stop_.set_reason(cause == StopCause::signal ? StopReason::is_signalled : StopReason::stops_run);
    else if (stop_.reason() == StopReason::open && !traits_.is_local() && !collectives_.leave_requested())
        stop_.set_reason(StopReason::halts_run);
    else if (stop_.reason() == StopReason::is_halted)
        pcclLogWarning("this peer stops early, because another program has stopped and fewer than `min_peers` would be left");
}

Status Ending::finish(bool last_round) {
    const FloatMode mode;
    if (life_.phase() == Phase::departing) return departure_.publish_after_departure();
    if (life_.has_left()) return {};  // the step in which it left has ended training
    if (life_.is_closed()) return closed_error();
    if (!life_.trains())
        return Error{pcclInvalidUsage, "this peer is not in the run, so there is nothing to finish. Call pcclTrainerJoin first"};
    reporter_.status().events = 0;
    if (Status attended = method_.attend(); !attended)
        return departure_.depart_if_over(membership_.leave_on_failure(std::move(attended)), true);
    const Busy busy(interrupts_, "the other members' part of the last average");
    return finish_training(last_round);
}

Status Ending::finish_training(bool last_round) {
    PCCL_TRY(end_loop(last_round));
    return traits_.is_local() ? Status{} : check_end();
}

Status Ending::end_loop(bool last_round) {
    // A program that was late for the average with the order would make its last round alone.
    const bool averages =
        traits_.always_has_last_round || (last_round && (config_.quorum == 0 || !stop_.common_order().ends_training()));
    Status outcome = membership_.in_run() ? departure_.end_training(averages) : membership_.forget_absence();
    if (!outcome && deadline_.has_passed()) return departure_.depart_at_deadline(true);
    std::uint64_t open_order = 0;  // that the last save will answer
    if (outcome && program_.setup.driver == Driver::directory && !traits_.is_local()) {
        if (const std::uint64_t number = collectives_.news().order.number; number > reporter_.meter().report().order_saved)
            open_order = number;
        if (!consensus_.largest(IslandConsensus::Topic::order, open_order)) open_order = 0;  // the model is final all the same
    }
    if (membership_.joins_again_after(outcome)) {  // the others may have ended, so it does not join again
        pcclLogWarning(
            ("this peer is out of the run, and finishes alone with its last outer step: " + cause_of_cut_off(outcome)).c_str());
        method_.keep_held_steps();
        method_.abandon();
        // A lone member has missed no average. check_end() finds out whether others have continued its run.
        const EndDecision decision = reporter_.status().world_size > 1 ? run_.ask_about_end(false) : EndDecision::holds;
        if (decision == EndDecision::missed) return departure_.depart_alone(true, kMissedEnd);
        if (decision == EndDecision::unknown) {
            stop_.set_reason(StopReason::is_unconfirmed);  // its checkpoint must not count as the final one
            pcclLogWarning(kUnknownEnd);
        }
        membership_.set_world_size(1);
        outcome = departure_.end_training();
    }
    PCCL_TRY(membership_.leave_on_failure(std::move(outcome)));
    const RunState state = state_after_loop();
    const bool has_missed_order = stop_.reason() == StopReason::is_unconfirmed && stop_.common_order().ends_training();
    if (has_missed_order || (stop_.reason() == StopReason::is_signalled && state != RunState::finished)) {
        if (!traits_.is_local()) run_.report_progress(true);
        departure_.note_left_behind();
        life_.depart();
        departure_.show_departure();
        reporter_.show_phase(TrainingReport::Phase::none);
        return {};
    }
    if (stop_.common_order().ends_training())
        reporter_.meter().ordered(stop_.common_order().number, model_.state().counters.inner_steps);
    if (open_order != 0) {
        reporter_.meter().ordered(open_order, model_.state().counters.inner_steps);
        reporter_.status().events |= PCCL_TRAINER_SAVE_REQUESTED;
    }
    if (stop_.common_order().kind == RunOrder::Kind::finish) reporter_.status().events |= PCCL_TRAINER_RUN_FINISHED;
    note_finished();
    reporter_.show_phase(TrainingReport::Phase::finished);
    return {};
}

/// The last average can be long ago, and the end itself needs no call that would fail outside the run.
/// All processes of an island ask each other, because their loops can have ended for different reasons.
Status Ending::check_end() {
    const bool is_final = life_.phase() == Phase::finished && run_.record().state == RunState::finished;
    EndDecision own = !is_final || run_.await_receipt() ? EndDecision::holds : EndDecision::unknown;
    bool is_out = own == EndDecision::unknown && !collectives_.connected();
    // The model is complete, so the loss of a process of the island is no failure here.
    if (consensus_.any(IslandConsensus::Topic::outcome, is_out) && is_out) {
        if (collectives_.connected()) PCCL_TRY(collectives_.disconnect());
        static_cast<void>(consensus_.conclude({}));  // the master removes an island as a whole
        if (is_final) own = run_.ask_about_end(!program_.hooks.has_further_state);
    }
    auto worst = static_cast<std::uint64_t>(own);
    const EndDecision decision =
        consensus_.largest(IslandConsensus::Topic::outcome, worst) ? static_cast<EndDecision>(worst) : own;
    if (decision == EndDecision::unknown) pcclLogWarning(kUnknownEnd);
    if (decision == EndDecision::missed && life_.phase() == Phase::finished) give_up_end();
    return {};
}

void Ending::give_up_end() {
    pcclLogWarning(kMissedEnd);
    run_.withdraw_end();
    stop_.set_reason(StopReason::is_left_behind);
    life_.depart();
    reporter_.status().events &= ~std::uint32_t{PCCL_TRAINER_RUN_FINISHED | PCCL_TRAINER_SAVE_REQUESTED};
    departure_.show_departure();
    reporter_.show_phase(TrainingReport::Phase::none);
}

/// Another thread can be making a round, so this peer can neither connect again nor change its status.
void Ending::end_without_finish() {
    note_finished();
    if (traits_.is_local() || !life_.trains() || state_after_loop() != RunState::finished || run_.await_receipt()) return;
    pcclLogWarning("this peer may not have the final model: it has lost the master, and the run can have continued without it. "
                   "Call `finish` at the end of the loop, which finds that out");
}

/// Without a length, only the end of the program's loop can finish a run. A checkpoint directory must continue such a run.
RunState Ending::state_after_loop() const {
    if (stop_.reason() == StopReason::is_unconfirmed) return RunState::running;
    const bool is_stopped = stop_.reason() == StopReason::stops_run || stop_.reason() == StopReason::is_stopped ||
                            stop_.common_order().kind == RunOrder::Kind::finish;
    if (is_stopped || (program_.run_steps != 0 && model_.state().counters.inner_steps >= program_.run_steps))
        return RunState::finished;
    if (stop_.common_order().kind == RunOrder::Kind::pause) return RunState::paused;
    const bool is_interrupted =
        stop_.reason() == StopReason::is_signalled || (!traits_.is_local() && collectives_.leave_requested());
    return program_.run_steps == 0 && program_.steps_made != 0 && !is_interrupted && program_.setup.driver != Driver::directory
               ? RunState::finished
               : RunState::running;
}

Outcome Ending::outcome() const {
    const RunState state = traits_.is_local() ? state_after_loop() : run_.record().state;
    const bool is_final = stop_.final_step() || (state == RunState::finished && life_.reached() == Phase::finished);
    const bool is_ordered = (reporter_.status().events & (PCCL_TRAINER_RUN_FINISHED | PCCL_TRAINER_SAVE_REQUESTED)) != 0;
    return {is_final                                       ? Outcome::Model::final
            : stop_.reason() == StopReason::is_left_behind ? Outcome::Model::behind
                                                           : Outcome::Model::open,
            is_ordered || state == RunState::paused};
}

bool Ending::confirm_end() {
    if (traits_.is_local() || life_.is_closed() || run_.confirm_end()) return true;
    if (life_.phase() == Phase::finished) give_up_end();
    return false;
}

void Ending::note_other_end() {
    reporter_.status().events = (reporter_.status().events & ~std::uint32_t{PCCL_TRAINER_RUN_FINISHED}) | PCCL_TRAINER_LEFT;
    if (!traits_.is_local()) note_outcome(collectives_.leave_file(), kMissedRunsEnd);
}

void Ending::take_final_model(std::uint64_t step) {
    stop_.set_final_step(step);
    reporter_.status().events = PCCL_TRAINER_RUN_FINISHED;
    if (!traits_.is_local()) note_outcome(collectives_.leave_file(), kRunIsOver);
}

void Ending::note_finished() {
    const LoopEnd how = stop_.common_order().ends_training() ? LoopEnd::ordered
                        : program_.steps_made == 0           ? LoopEnd::visit
                                                             : LoopEnd::own;
    if (!traits_.is_local()) {
        const RunState state = state_after_loop();
        run_.note_finished(how, state, static_cast<bool>(program_.hooks.has_further_state));
        const bool is_interrupted = state == RunState::paused || (state == RunState::running && collectives_.leave_requested());
        note_outcome(collectives_.leave_file(), is_interrupted ? kLeftUnfinished : kRunIsOver);
    }
    reporter_.set_last_phase(TrainingReport::Phase::finished);  // another thread can be making a round, and use the meter
}

/// The master would remove the other processes of an island with this one, so they agree first.
Status Ending::end_without_joining(const Error &why) {
    deadline_.stop();
    PCCL_TRY(consensus_.conclude({}));
    const bool has_final_model = run_.has_final_state();
    life_.enter();
    life_.finish();
    if (!has_final_model) life_.depart();
    if (!has_final_model) stop_.set_reason(StopReason::is_left_behind);
    reporter_.status().events = has_final_model ? PCCL_TRAINER_RUN_FINISHED : PCCL_TRAINER_LEFT;
    note_outcome(collectives_.leave_file(), has_final_model ? kRunIsOver : kMissedRunsEnd);
    reporter_.show_phase(TrainingReport::Phase::none);
    pcclLogWarning(
        (why.what + (has_final_model
                         ? ", and this peer has its final model. A greater `total_steps` continues it, or more `epochs`"
                         : ", so this peer does not train. It does not have the run's last model. If no "
                           "peer has saved the end of a finished run, `pccl-ctl forget` lets it continue"))
            .c_str());
    return collectives_.connected() ? collectives_.disconnect() : Status{};
}

// ---- Orders

RunOrder Ending::next_order() const {
    if (traits_.is_local() || !membership_.in_run()) return {};
    if (stop_.common_order().ends_training()) return stop_.common_order();
    const RunOrder order = collectives_.news().order;
    if (order.number <= reporter_.meter().report().order_seen) return {};
    return !order.ends_training() || (traits_.is_gossip() && order.kind == RunOrder::Kind::pause) ? order : RunOrder{};
}

Status Ending::obey(const RunOrder &order) {
    if (order.kind == RunOrder::Kind::save) {
        reporter_.meter().ordered(order.number, model_.state().counters.inner_steps);
        reporter_.status().events |= PCCL_TRAINER_SAVE_REQUESTED;
    }
    if (!order.ends_training()) return {};
    stop_.set_common_order(order.word());
    if (program_.run_steps != 0 && model_.state().counters.inner_steps >= program_.run_steps &&
        program_.setup.driver != Driver::program)
        return {};  // it finishes now
    const bool finishes = order.kind == RunOrder::Kind::finish;
    pcclLogWarning(
        (std::string("an operator ") + (finishes ? "finishes" : "pauses") + " the run, so this peer ends its training").c_str());
    if (finishes && program_.setup.driver != Driver::program) {
        reporter_.status().events |= PCCL_TRAINER_RUN_FINISHED;
        return {};
    }
    PCCL_TRY(finish_training(finishes || !traits_.is_gossip()));
    if (life_.has_left()) return {};
    life_.depart();
    departure_.show_departure();
    return program_.setup.driver == Driver::directory ? Status{} : collectives_.disconnect();
}

}  // namespace pccl::train
