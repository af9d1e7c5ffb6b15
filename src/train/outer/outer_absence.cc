// The rounds that an OuterTrainer makes while its program is late (attendance.h), and the program's return.
#include "train/outer/outer_trainer.h"

namespace pccl::train {

void OuterTrainer::begin_use() const {
    if (!attendance_) return;
    const Clock::Time start = now();
    attendance_->enter();
    if (turns_ && turns_->stage == Turns::Stage::landed) turns_->pace.add_cost(seconds_of(now() - start));  // for the outer step
}

void OuterTrainer::end_use() const {
    if (turns_) attendance_->expect(turns_->pace.next_step_at(), duration_of(turns_->grace_s()));
    if (attendance_) attendance_->leave(present_round());
}

Attendance::Round OuterTrainer::present_round() const {
    return turns_ ? static_cast<Attendance::Round>(turns_->plan.syncs) : rounds_->present();
}

/// The presence of this program at its next step, if it has prepared its parameters.
Attendance::Presence OuterTrainer::own_presence() const {
    if (turns_) return planned_presence();
    if (attendance_ && attendance_->is_over(present_round())) return Presence::over;
    return attendance_ && participation_.is_late() ? Presence::called : Presence::stepping;
}

Status OuterTrainer::attend() {
    if (!attendance_) return {};
    if (!consensus_.is_single_process()) PCCL_TRY(participation_.missed_outcome());  // its processes meet no more
    const bool prepared = participation_.take_prepared();
    do {
        if (interrupted_) return consensus_.conclude(interruption());
        presence_ = prepared ? own_presence() : Presence::stepping;
        PCCL_TRY(meet(presence_));
    } while (presence_ < Presence::stepping);
    return {};
}

/// On the attendance's thread. The program receives a failure at its next step.
std::optional<Attendance::Round> OuterTrainer::stand_in(Presence presence) {
    participation_.set_missed_outcome(meet(presence));
    if (!participation_.missed_outcome()) return std::nullopt;
    return present_round();
}

/// Replaces the presence of this program by that of its island, and makes the round without the programs if that is `late`.
Status OuterTrainer::meet(Presence &presence) {
    auto least = static_cast<std::uint64_t>(presence);
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::attendance, least));
    presence = static_cast<Presence>(least);
    attendance_->met();
    return presence == Presence::late ? consensus_.conclude(miss_round()) : Status{};
}

/// Makes the present round without the program. The parameters belong to the program meanwhile.
Status OuterTrainer::miss_round() {
    if (turns_ && turns_->stage == Turns::Stage::holding) return end_long_hold();
    const auto round = [this]() -> Status {
        if (turns_) return miss_turn();
        if (admission_.has_skipped_most()) return leave_for_newcomers();
        state_.counters.inner_steps = rounds_->end(state_.counters.inner_steps + 1);
        PCCL_TRY(land_due());
        return begin_due();
    };
    if (!participation_.is_late() && !turns_)
        arithmetic_->copy(state_.start ? state_.start : state_.parameters, state_.base, state_.size);
    participation_.begin(Participation::Rounds::stand_in);
    const Status outcome = without_program(round);
    participation_.end();
    PCCL_TRY(outcome);
    ++status_.rounds_missed;
    missed_events_ |= PCCL_TRAINER_MISSED_ROUND;
    return {};
}

/// Newcomers have waited for several rounds, because this program could be changing shared tensors. The others admit them without
/// this peer, which joins again when its program is back.
Status OuterTrainer::leave_for_newcomers() {
    warn("late", 0,
         "this peer leaves the run until its program makes a step, because newcomers have to be admitted or frozen "
         "parameters added");
    PCCL_TRY(collectives_->disconnect());
    return Error{pcclMasterConnectionFailed, "this peer has left the run, because its program was late for several rounds"};
}

/// The program is back.
Status OuterTrainer::return_to_run() {
    PCCL_TRY(participation_.take_missed_outcome());
    for (const std::size_t index : participation_.take_unmerged())
        arithmetic_->mix(layout_.fragments[index], state_.base, config_.mixing);
    for (const Fragment &fragment : layout_.fragments)
        follow(fragment, state_.base);
    return {};
}

}  // namespace pccl::train
