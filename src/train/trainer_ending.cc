// How a Trainer ends its training, by its program's call or by an operator's order, and what that means for the run's record.
//
// Guarantee: the members learn of an order to end from one average, so they end with one model. In gossip they finish at
// a step that the master names, and pause with their own models. A peer reports a finished run only after it has asked the master
// whether that run has continued without it, and warns if it gets no answer.
#include "train/trainer.h"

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

void Trainer::stop_for(StopCause cause) {
    if (cause != StopCause::halt)
        ending_ = cause == StopCause::signal ? Ending::is_signalled : Ending::stops_run;
    else if (ending_ == Ending::open && !method_.is_local() && !collectives_->leave_requested())
        ending_ = Ending::halts_run;
    else if (ending_ == Ending::is_halted)
        pcclLogWarning("this peer stops early, because another program has stopped and fewer than `min_peers` would be left");
}

Status Trainer::finish(bool last_round) {
    const FloatMode mode;
    if (life_.phase() == Phase::departing) return publish_after_departure();
    if (life_.has_left()) return {};  // the step in which it left has ended training
    if (life_.is_closed()) return closed_error();
    if (!life_.trains())
        return Error{pcclInvalidUsage, "this peer is not in the run, so there is nothing to finish. Call pcclTrainerJoin first"};
    status_.events = 0;
    if (Status attended = attend(); !attended) return depart_if_over(leave(std::move(attended)), true);
    const Busy busy(*this, "the other members' part of the last average");
    return finish_training(last_round);
}

Status Trainer::finish_training(bool last_round) {
    PCCL_TRY(end_loop(last_round));
    return method_.is_local() ? Status{} : check_end();
}

Status Trainer::end_loop(bool last_round) {
    // A program that was late for the average with the order would make its last round alone.
    const bool averages =
        method_.always_has_last_round || (last_round && (config_.quorum == 0 || !common_order().ends_training()));
    Status outcome = in_run_ ? end_training(averages) : std::exchange(in_run_, {});
    if (!outcome && deadline_.has_passed()) return depart_at_deadline(true);
    std::uint64_t open_order = 0;  // that the last save will answer
    if (outcome && setup_.driver == Driver::directory && !method_.is_local()) {
        if (const std::uint64_t number = collectives_->news().order.number; number > meter_.report().order_saved)
            open_order = number;
        if (!consensus_.largest(IslandConsensus::Topic::order, open_order)) open_order = 0;  // the model is final all the same
    }
    if (joins_again_after(outcome)) {  // the others may have ended, so it does not join again
        pcclLogWarning(
            ("this peer is out of the run, and finishes alone with its last outer step: " + cause_of_cut_off(outcome)).c_str());
        keep_held_steps();
        abandon();
        // A lone member has missed no average. check_end() finds out whether others have continued its run.
        const EndDecision decision = status_.world_size > 1 ? membership_->ask_about_end(false) : EndDecision::holds;
        if (decision == EndDecision::missed) return depart_alone(true, kMissedEnd);
        if (decision == EndDecision::unknown) {
            ending_ = Ending::is_unconfirmed;  // its checkpoint must not count as the final one
            pcclLogWarning(kUnknownEnd);
        }
        set_world_size(1);
        outcome = end_training();
    }
    PCCL_TRY(leave(std::move(outcome)));
    const RunState state = state_after_loop();
    const bool has_missed_order = ending_ == Ending::is_unconfirmed && common_order().ends_training();
    if (has_missed_order || (ending_ == Ending::is_signalled && state != RunState::finished)) {
        if (!method_.is_local()) membership_->report_progress(true);
        note_left_behind();
        life_.depart();
        show_departure();
        show_phase(TrainingReport::Phase::none);
        return {};
    }
    if (common_order().ends_training()) meter_.ordered(common_order().number, state_.counters.inner_steps);
    if (open_order != 0) {
        meter_.ordered(open_order, state_.counters.inner_steps);
        status_.events |= PCCL_TRAINER_SAVE_REQUESTED;
    }
    if (common_order().kind == RunOrder::Kind::finish) status_.events |= PCCL_TRAINER_RUN_FINISHED;
    note_finished();
    show_phase(TrainingReport::Phase::finished);
    return {};
}

/// The last average can be long ago, and the end itself needs no call that would fail outside the run.
/// All processes of an island ask each other, because their loops can have ended for different reasons.
Status Trainer::check_end() {
    const bool is_final = life_.phase() == Phase::finished && record().state == RunState::finished;
    EndDecision own = !is_final || membership_->await_receipt() ? EndDecision::holds : EndDecision::unknown;
    bool is_out = own == EndDecision::unknown && !collectives_->connected();
    // The model is complete, so the loss of a process of the island is no failure here.
    if (consensus_.any(IslandConsensus::Topic::outcome, is_out) && is_out) {
        if (collectives_->connected()) PCCL_TRY(collectives_->disconnect());
        static_cast<void>(consensus_.conclude({}));  // the master removes an island as a whole
        if (is_final) own = membership_->ask_about_end(!program_.has_further_state);
    }
    auto worst = static_cast<std::uint64_t>(own);
    const EndDecision decision =
        consensus_.largest(IslandConsensus::Topic::outcome, worst) ? static_cast<EndDecision>(worst) : own;
    if (decision == EndDecision::unknown) pcclLogWarning(kUnknownEnd);
    if (decision == EndDecision::missed && life_.phase() == Phase::finished) give_up_end();
    return {};
}

void Trainer::give_up_end() {
    pcclLogWarning(kMissedEnd);
    membership_->withdraw_end();
    ending_ = Ending::is_left_behind;
    life_.depart();
    status_.events &= ~std::uint32_t{PCCL_TRAINER_RUN_FINISHED | PCCL_TRAINER_SAVE_REQUESTED};
    show_departure();
    show_phase(TrainingReport::Phase::none);
}

/// Another thread can be making a round, so this peer can neither connect again nor change its status.
void Trainer::end_without_finish() {
    note_finished();
    if (method_.is_local() || !life_.trains() || state_after_loop() != RunState::finished || membership_->await_receipt()) return;
    pcclLogWarning("this peer may not have the final model: it has lost the master, and the run can have continued without it. "
                   "Call `finish` at the end of the loop, which finds that out");
}

/// Without a length, only the end of the program's loop can finish a run. A checkpoint directory must continue such a run.
RunState Trainer::state_after_loop() const {
    if (ending_ == Ending::is_unconfirmed) return RunState::running;
    const bool is_stopped =
        ending_ == Ending::stops_run || ending_ == Ending::is_stopped || common_order().kind == RunOrder::Kind::finish;
    if (is_stopped || (run_steps_ != 0 && state_.counters.inner_steps >= run_steps_)) return RunState::finished;
    if (common_order().kind == RunOrder::Kind::pause) return RunState::paused;
    const bool is_interrupted = ending_ == Ending::is_signalled || (!method_.is_local() && collectives_->leave_requested());
    return run_steps_ == 0 && steps_made_ != 0 && !is_interrupted && setup_.driver != Driver::directory ? RunState::finished
                                                                                                        : RunState::running;
}

Outcome Trainer::outcome() const {
    using Model = Outcome::Model;
    const RunState state = method_.is_local() ? state_after_loop() : record().state;
    const bool is_final = final_step_ || (state == RunState::finished && life_.reached() == Phase::finished);
    const bool is_ordered = (status_.events & (PCCL_TRAINER_RUN_FINISHED | PCCL_TRAINER_SAVE_REQUESTED)) != 0;
    return {is_final                            ? Model::final
            : ending_ == Ending::is_left_behind ? Model::behind
                                                : Model::open,
            is_ordered || state == RunState::paused};
}

bool Trainer::confirm_end() {
    if (method_.is_local() || life_.is_closed() || membership_->confirm_end()) return true;
    if (life_.phase() == Phase::finished) give_up_end();
    return false;
}

void Trainer::note_other_end() {
    status_.events = (status_.events & ~std::uint32_t{PCCL_TRAINER_RUN_FINISHED}) | PCCL_TRAINER_LEFT;
    if (!method_.is_local()) note_outcome(collectives_->leave_file(), kMissedRunsEnd);
}

void Trainer::take_final_model(std::uint64_t step) {
    final_step_ = step;
    status_.events = PCCL_TRAINER_RUN_FINISHED;
    if (!method_.is_local()) note_outcome(collectives_->leave_file(), kRunIsOver);
}

void Trainer::note_finished() {
    const LoopEnd how = common_order().ends_training() ? LoopEnd::ordered : steps_made_ == 0 ? LoopEnd::visit : LoopEnd::own;
    if (!method_.is_local()) {
        const RunState state = state_after_loop();
        membership_->note_finished(how, state, static_cast<bool>(program_.has_further_state));
        const bool is_interrupted = state == RunState::paused || (state == RunState::running && collectives_->leave_requested());
        note_outcome(collectives_->leave_file(), is_interrupted ? kLeftUnfinished : kRunIsOver);
    }
    last_phase_ = TrainingReport::Phase::finished;  // another thread can be making a round, and use the meter
}

/// The master would remove the other processes of an island with this one, so they agree first.
Status Trainer::end_without_joining(const Error &why) {
    deadline_.stop();
    PCCL_TRY(consensus_.conclude({}));
    const bool has_final_model = membership_->has_final_state();
    life_.enter();
    life_.finish();
    if (!has_final_model) life_.depart();
    if (!has_final_model) ending_ = Ending::is_left_behind;
    status_.events = has_final_model ? PCCL_TRAINER_RUN_FINISHED : PCCL_TRAINER_LEFT;
    note_outcome(collectives_->leave_file(), has_final_model ? kRunIsOver : kMissedRunsEnd);
    show_phase(TrainingReport::Phase::none);
    pcclLogWarning(
        (why.what + (has_final_model
                         ? ", and this peer has its final model. A greater `total_steps` continues it, or more `epochs`"
                         : ", so this peer does not train. It does not have the run's last model. If no "
                           "peer has saved the end of a finished run, `pccl-ctl forget` lets it continue"))
            .c_str());
    return collectives_->connected() ? collectives_->disconnect() : Status{};
}

// ---- Orders

/// The order that this peer must obey after the present step.
RunOrder Trainer::next_order() const {
    if (method_.is_local() || !in_run_) return {};
    if (common_order().ends_training()) return common_order();
    const RunOrder order = collectives_->news().order;
    if (order.number <= meter_.report().order_seen) return {};
    return !order.ends_training() || (method_.is_gossip() && order.kind == RunOrder::Kind::pause) ? order : RunOrder{};
}

Status Trainer::obey(const RunOrder &order) {
    if (order.kind == RunOrder::Kind::save) {
        meter_.ordered(order.number, state_.counters.inner_steps);
        status_.events |= PCCL_TRAINER_SAVE_REQUESTED;
    }
    if (!order.ends_training()) return {};
    common_word_ = order.word();
    if (run_steps_ != 0 && state_.counters.inner_steps >= run_steps_ && setup_.driver != Driver::program)
        return {};  // it finishes now
    const bool finishes = order.kind == RunOrder::Kind::finish;
    pcclLogWarning(
        (std::string("an operator ") + (finishes ? "finishes" : "pauses") + " the run, so this peer ends its training").c_str());
    if (finishes && setup_.driver != Driver::program) {
        status_.events |= PCCL_TRAINER_RUN_FINISHED;
        return {};
    }
    PCCL_TRY(finish_training(finishes || !method_.is_gossip()));
    if (life_.has_left()) return {};
    life_.depart();
    show_departure();
    return setup_.driver == Driver::directory ? Status{} : collectives_->disconnect();
}

void Trainer::note_saved(std::uint64_t inner_steps, const std::string &failure) const {
    meter_.saved(collectives_->clock().now(), inner_steps, failure);
    show_progress(false);
}

}  // namespace pccl::train
