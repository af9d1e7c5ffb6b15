// The rounds that are made while the program is late (attendance.h).
#include "base/trainer_tags.h"
#include "train/methods/outer/outer_rounds.h"

namespace pccl::train {

void OuterRounds::track_attendance(Attendance::Options options) {
    options.tag = trainer_tags::kAttendance;
    options.island = !consensus_.is_single_process();
    attendance_ = std::make_unique<Attendance>(collectives_, std::move(options), [this](Presence p) { return stand_in(p); });
}

void OuterRounds::begin_use() const {
    if (attendance_) attendance_->enter();
}

void OuterRounds::end_use() const {
    if (attendance_) attendance_->leave(schedule_.present_round());
}

Status OuterRounds::attend() {
    if (!attendance_) return {};
    if (!consensus_.is_single_process()) PCCL_TRY(participation_.missed_outcome());  // its processes meet no more
    const bool prepared = participation_.take_prepared();
    do {
        if (interrupts_.is_raised()) return consensus_.conclude(interruption());
        presence_ = prepared ? schedule_.own_presence() : Presence::stepping;
        PCCL_TRY(meet(presence_));
    } while (presence_ < Presence::stepping);
    return {};
}

/// On the attendance's thread. The program receives a failure at its next step.
std::optional<Attendance::Round> OuterRounds::stand_in(Presence presence) {
    participation_.set_missed_outcome(meet(presence));
    if (!participation_.missed_outcome()) return std::nullopt;
    return schedule_.present_round();
}

/// Replaces the presence of this program by that of its island, and makes the round without the programs if that is `late`.
Status OuterRounds::meet(Presence &presence) {
    auto least = static_cast<std::uint64_t>(presence);
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::attendance, least));
    presence = static_cast<Presence>(least);
    attendance_->met();
    return presence == Presence::late ? consensus_.conclude(schedule_.miss_round()) : Status{};
}

Status OuterRounds::without_program(const std::function<Status()> &round) {
    const Busy busy(interrupts_);
    const auto events = std::exchange(status_.events, 0U);
    const double blocked = status_.blocked_s;
    Status outcome = round();
    if (outcome) outcome = model_.arithmetic().wait_for_own_work();
    reporter_.add_missed_events(std::exchange(status_.events, events));
    status_.blocked_s = blocked;  // the program did not wait
    reporter_.show_progress(false);
    return outcome;
}

Status OuterRounds::sync_in_background(const std::function<Status()> &round) {
    participation_.begin(Participation::Rounds::stand_in);
    const Status outcome = without_program(round);
    participation_.end();
    PCCL_TRY(outcome);
    ++status_.rounds_missed;
    reporter_.add_missed_events(PCCL_TRAINER_MISSED_ROUND);
    return {};
}

/// Newcomers have waited for several rounds, because this program could be changing shared tensors. The others admit them without
/// this peer, which joins again when its program is back.
Status OuterRounds::leave_for_newcomers() {
    reporter_.warn("late", 0,
                   "this peer leaves the run until its program makes a step, because newcomers have to be admitted or frozen "
                   "parameters added");
    PCCL_TRY(collectives_.disconnect());
    return Error{pcclMasterConnectionFailed, "this peer has left the run, because its program was late for several rounds"};
}

}  // namespace pccl::train
