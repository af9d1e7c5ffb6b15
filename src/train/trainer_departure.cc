// How a Trainer leaves the run on request: after an outer step, or within a round if its machine goes away before that.
//
// Guarantee: the inner steps of a round that has not ended reach no average. The members see a peer that has left, not a lost
// one.
#include "train/trainer.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include <pccl/extend.h>

#include "train/run/runner_files.h"

namespace pccl::train {
namespace {

/// Between two outer steps, the processes of an island ask each other about this often whether they must leave.
constexpr std::chrono::milliseconds kIslandAsksEvery{500};

}  // namespace

void Trainer::watch_deadline() {
    next_step_ = NextStep::undecided;
    steps_to_question_ = 0;
    deadline_.watch(collectives_->leave_file(), [this] {
        interrupted_ = true;  // the trainer must not join again
        if (busy_ || collectives_->connected()) static_cast<void>(collectives_->disconnect());
    });
}

/// One machine of an island can run under pccl-run while the others do not.
Status Trainer::agree_to_watch_deadline() {
    if (consensus_.is_single_process()) return {};
    bool watched = deadline_.is_watched();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::deadline, watched));
    steps_to_question_ = watched ? 1 : 0;
    return {};
}

bool Trainer::next_step_is_due() {
    look_at_deadline();
    look_at_membership();
    const bool is_decided = next_step_ == NextStep::leaves || next_step_ == NextStep::claims;
    const bool due = is_due() || is_decided || (life_.trains() && deadline_.has_passed());
    if (!is_decided) next_step_ = due ? NextStep::undecided : NextStep::rests;
    return due;
}

/// Before a step. A single process needs no agreement, so it can leave in that step.
void Trainer::look_at_deadline() {
    if (!deadline_.is_watched() || !life_.trains() || !consensus_.is_single_process()) return;
    if (would_miss_deadline()) next_step_ = NextStep::leaves;
}

/// The other members may be leaving too, so the first holder of the state waits for the newcomers while it has time.
bool Trainer::stays_for_newcomers() { return collectives_->news().must_serve && !deadline_.comes_before(1, 0.0); }

/// After a step in which the island has agreed on nothing else. The smallest value wins: 1 to leave at the next step, and
/// otherwise one more than the number of steps until the next question.
Status Trainer::ask_island_about_deadline() {
    if (steps_to_question_ == 0 || --steps_to_question_ != 0) return {};
    std::uint64_t value = would_miss_deadline() ? 1 : 1 + deadline_.steps_in(kIslandAsksEvery);
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::deadline, value));
    if (value == 1) next_step_ = NextStep::leaves;
    steps_to_question_ = std::max<std::uint64_t>(value - 1, 1);
    return {};
}

/// Ends training as finish() does, and leaves the run, so that the others do not wait for this peer.
Status Trainer::depart(bool within_round) {
    PCCL_TRY(leave(consensus_.conclude(send_held_steps())));
    snapshot_before_departure();
    PCCL_TRY(end_training());
    membership_->report_progress(true);
    show_phase(TrainingReport::Phase::none);
    life_.depart();
    show_departure();
    pcclLogWarning(within_round ? "this peer has left the run within a round, because its machine goes away before the round "
                                  "ends. Its inner steps since the last outer step are discarded"
                                : "this peer has left the run after an outer step, because it was asked to");
    return collectives_->disconnect();
}

/// The deadline has ended a call, or has come between two calls. The outer state is that of the last complete outer step.
Status Trainer::depart_at_deadline(bool may_write) {
    return depart_alone(may_write, "this peer has left the run at its deadline, because its machine goes away. Its inner steps "
                                   "since the last outer step are discarded");
}

/// A call that the deadline or the end of the run has stopped is no failure.
Status Trainer::depart_if_over(Status outcome, bool may_write) {
    if (outcome) return outcome;
    if (outcome.error().reason == ErrorReason::run_finished)
        return depart_alone(may_write,
                            outcome.what() + ", so this peer leaves. It was out of the run, and does not have its last model");
    return deadline_.has_passed() ? depart_at_deadline(may_write) : outcome;
}

/// A peer that leaves on purpose can have the run's last state.
void Trainer::note_left_behind() {
    if (ending_ != Ending::is_signalled && !deadline_.has_passed() && !collectives_->leave_requested())
        ending_ = Ending::is_left_behind;
}

void Trainer::show_departure() {
    status_.events |= PCCL_TRAINER_LEFT;
    if (method_.is_local()) return;
    const bool is_open = record().state != RunState::finished;
    note_outcome(collectives_->leave_file(), ending_ == Ending::is_left_behind ? kMissedRunsEnd
                                             : is_open                         ? kLeftUnfinished
                                                                               : kRunIsOver);
}

Status Trainer::depart_alone(bool may_write, const std::string &why) {
    note_left_behind();
    deadline_.stop();
    PCCL_TRY(collectives_->disconnect());
    if (may_write) snapshot_before_departure();
    if (may_write) keep_held_steps();
    abandon();
    interrupted_ = false;
    life_.begin_departure();
    show_phase(TrainingReport::Phase::none);
    show_departure();
    pcclLogWarning(why.c_str());
    return may_write ? publish_after_departure() : Status{};
}

Status Trainer::publish_after_departure() {
    life_.depart();
    set_world_size(1);
    PCCL_TRY(conclude());
    membership_->retire();
    publish_all();
    return arithmetic_->wait();
}

}  // namespace pccl::train
