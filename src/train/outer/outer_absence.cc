// The rounds that an OuterTrainer makes while its program is late (attendance.h).
#include "base/trainer_tags.h"
#include "train/outer/outer_trainer.h"

namespace pccl::train {

void OuterTrainer::track_attendance(Attendance::Options options) {
    options.tag = trainer_tags::kAttendance;
    options.island = !consensus_.is_single_process();
    attendance_ = std::make_unique<Attendance>(*collectives_, std::move(options), [this](Presence p) { return stand_in(p); });
}

void OuterTrainer::begin_use() const {
    if (attendance_) attendance_->enter();
}

void OuterTrainer::end_use() const {
    if (attendance_) attendance_->leave(present_round());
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

Status OuterTrainer::sync_in_background(const std::function<Status()> &round) {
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

}  // namespace pccl::train
