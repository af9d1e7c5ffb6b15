// See train/trainer/departure.h.
#include "train/trainer/departure.h"

#include <pccl/extend.h>

#include "train/run/runner_files.h"

namespace pccl::train {

Status Departure::end_training(bool last_round) {
    Status outcome = consensus_.conclude(last_round ? method_.conclude_with_last_round() : method_.conclude());
    life_.finish();
    reporter_.flush_warnings();
    if (outcome) deadline_.stop();
    if (outcome) run_.retire();
    if (outcome) traits_.is_local() ? model_.take_parameters() : model_.publish_all();
    return outcome ? model_.arithmetic().wait() : outcome;
}

/// Ends training as finish() does, and leaves the run, so that the others do not wait for this peer.
Status Departure::depart(bool within_round) {
    PCCL_TRY(membership_.leave_on_failure(consensus_.conclude(method_.send_held_steps())));
    checkpointer_.snapshot_before_departure();
    PCCL_TRY(end_training());
    run_.report_progress(true);
    reporter_.show_phase(TrainingReport::Phase::none);
    life_.depart();
    show_departure();
    pcclLogWarning(within_round ? "this peer has left the run within a round, because its machine goes away before the round "
                                  "ends. Its inner steps since the last outer step are discarded"
                                : "this peer has left the run after an outer step, because it was asked to");
    return collectives_.disconnect();
}

/// The deadline has ended a call, or has come between two calls. The outer state is that of the last complete outer step.
Status Departure::depart_at_deadline(bool may_write) {
    return depart_alone(may_write, "this peer has left the run at its deadline, because its machine goes away. Its inner steps "
                                   "since the last outer step are discarded");
}

/// A call that the deadline or the end of the run has stopped is no failure.
Status Departure::depart_if_over(Status outcome, bool may_write) {
    if (outcome) return outcome;
    if (outcome.error().reason == ErrorReason::run_finished)
        return depart_alone(may_write,
                            outcome.what() + ", so this peer leaves. It was out of the run, and does not have its last model");
    return deadline_.has_passed() ? depart_at_deadline(may_write) : outcome;
}

/// A peer that leaves on purpose can have the run's last state.
void Departure::note_left_behind() {
    if (stop_.reason() != StopReason::is_signalled && !deadline_.has_passed() && !collectives_.leave_requested())
        stop_.set_reason(StopReason::is_left_behind);
}

void Departure::show_departure() {
    reporter_.status().events |= PCCL_TRAINER_LEFT;
    if (traits_.is_local()) return;
    const bool is_open = run_.record().state != RunState::finished;
    note_outcome(collectives_.leave_file(), stop_.reason() == StopReason::is_left_behind ? kMissedRunsEnd
                                            : is_open                                    ? kLeftUnfinished
                                                                                         : kRunIsOver);
}

Status Departure::depart_alone(bool may_write, const std::string &why) {
    note_left_behind();
    deadline_.stop();
    PCCL_TRY(collectives_.disconnect());
    if (may_write) checkpointer_.snapshot_before_departure();
    if (may_write) method_.keep_held_steps();
    method_.abandon();
    interrupts_.clear();
    life_.begin_departure();
    reporter_.show_phase(TrainingReport::Phase::none);
    show_departure();
    pcclLogWarning(why.c_str());
    return may_write ? publish_after_departure() : Status{};
}

Status Departure::publish_after_departure() {
    life_.depart();
    membership_.set_world_size(1);
    PCCL_TRY(method_.conclude());
    run_.retire();
    model_.publish_all();
    return model_.arithmetic().wait();
}

}  // namespace pccl::train
