// DiLoCo and its family: each peer makes inner steps alone, pseudo-gradients are averaged, and all peers make the same outer
// step.
//
// A schedule (train/schedule) decides when a *fragment* of the model is averaged. This class carries out the effects that all
// schedules have: launch, collect and apply through a FragmentSync, and the admission. FixedTrainer and AdaptiveTrainer each
// connect one schedule with it, and merge outer steps into the program's parameters.
// A round can be made without a program that is late (attendance.h): its peer then contributes
// nothing, and does not touch the parameters until the program's next step.
//
// Invariant: the shared state (outer parameters, momentum, counters) is a function of the previous shared state and of averages
// only. It changes in the same order at all members, completely or not at all.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "train/catch_up/state_follower.h"
#include "train/compute/auto_rule.h"
#include "train/outer/attendance.h"
#include "train/outer/fragment_sync.h"
#include "train/outer/participation.h"
#include "train/outer/state_health.h"
#include "train/schedule/admission.h"
#include "train/trainer.h"

namespace pccl::train {

class OuterTrainer : public Trainer {
protected:
    using Presence = Attendance::Presence;

    /// When the members thaw parameters. An average tells all of them.
    enum class Thawing : std::uint8_t { never, at_boundary, at_end };

    /// How newcomers fetch the state in the background.
    struct FetchLimits {
        std::size_t least_state_bytes = 0;  ///< a smaller state is sent at the admission
        std::size_t piece_bytes = 0;
        bool gives_up = false;  ///< a newcomer that cannot catch up fails, and does not make the members wait
    };
    static constexpr std::size_t kPiecesOfLargeState = 16;

    struct AdmissionRequest {
        Admission::Point point = Admission::Point::after_launch;
        std::uint64_t step = 0;  ///< the largest inner step that this peer knows
        bool continues = true;   ///< the program is not finishing
        bool yields = false;     ///< this peer leaves the run if its late program would prevent the admission
    };

    using Trainer::Trainer;

    // The parts that depend on the schedule.
    virtual Attendance::Round present_round() const = 0;
    /// The presence of this program at its next step, if it has prepared its parameters.
    virtual Presence own_presence() = 0;
    /// The grace period of the present round has expired.
    virtual Status miss_round() = 0;
    /// Calls the other members to the sync that this peer launches next.
    virtual void announce() = 0;
    /// Ends all pending averages before the members regroup.
    virtual Status drain() { return {}; }
    /// Newcomers have been admitted, and receive the state next.
    virtual void prepare_for_newcomers() {}
    /// `held` is the word of the state on which the members have agreed.
    virtual Status restart_schedule(const SyncResult &result, Held held) = 0;
    /// This peer was admitted just before a launch, and makes the rest of that sync.
    virtual Status join_launch() { return {}; }
    virtual FetchLimits fetch_limits() const = 0;

    // In outer_trainer.cc.
    Status open() override;
    void abandon() override;
    void stop() override;
    FragmentSync::Owner owner_of_syncs();
    /// A subclass must call this in its destructor, because the threads use its members.
    void end_threads();
    /// `shared`: the counters as all members have them.
    Status launch(std::size_t fragment, Contribution c, const Counters &shared);
    /// Waits for the earliest pending average. `is_missed`: the status shows that the program has missed it.
    Status collect(FragmentSync::Collected &collected, bool is_missed);
    /// `may_publish`: the step may write the new outer parameters to the program's.
    Result<FragmentSync::OuterStepResult> apply(std::size_t fragment, bool may_publish = false);
    /// The last part of conclude().
    Status complete_state(const Counters &shared);
    /// The first parameter that is not finite, as an element of the fragment; or kAllFinite.
    std::size_t not_finite_in(const Fragment &fragment) const;
    void forget_weight();
    Clock::Time now() const { return collectives_->clock().now(); }
    std::size_t index_of(const Fragment &fragment) const {
        return static_cast<std::size_t>(&fragment - layout_.fragments.data());
    }

    // In outer_absence.cc.
    void track_attendance(Attendance::Options options);
    void begin_use() const override;
    void end_use() const override;
    bool is_absent() const override { return participation_.is_absent(); }
    bool stands_in() const override { return !participation_.waits(); }
    /// Makes a round without the program. The parameters belong to the program meanwhile.
    Status sync_in_background(const std::function<Status()> &round);
    Status leave_for_newcomers();

    // In outer_admission.cc.
    Status admit(const AdmissionRequest &request, Admission::Outcome &result);

    // In outer_joining.cc.
    Status enter() override;
    void on_quorum(bool enough) override;
    bool offer_tensors(bool are_filled) override;

    // In outer_thaw.cc.
    Status thaw_parameters();
    Status regrow(const std::function<Status(OuterState &, Growth &)> &grow) override;

    const AutoRule auto_rule_{config_};
    std::unique_ptr<FragmentSync> sync_;  ///< exists after open()
    Thawing thawing_ = Thawing::never;
    Admission admission_;
    Participation participation_;
    StateHealth health_;
    std::unique_ptr<Attendance> attendance_;  ///< or NULL
    Presence presence_ = Presence::stepping;  ///< of the island, in the present step

private:
    Status on_synchronized(const SyncResult &result) override;

    // In outer_absence.cc.
    Status attend() override;
    std::optional<Attendance::Round> stand_in(Presence presence);
    Status meet(Presence &presence);

    // In outer_admission.cc.
    Status add_needs(Admission::Needs &needs);
    Status regroup(const Admission::Needs &needs, bool before_launch, SyncResult &result);
    void request_repair();

    // In outer_faults.cc.
    Status note_contributions(const Fragment &fragment, const Average &average, bool is_missed);
    void note_outliers(const Fragment &fragment, const Outliers &outliers);
    void note_agreement(const AverageMeasures &measures);
    Status note_step_overflow(const Fragment &fragment, std::size_t element);

    // In outer_joining.cc.
    Status connect() override;
    void on_relocated(const std::string &name, void *data) override;
    StatePieces pieces() const;
    bool is_large() const;
    void count_fetched();
    void make_follower();
    Status receive_run();

    // In outer_thaw.cc.
    void begin_at_outer_values(std::span<const Segment> added);

    std::uint64_t own_outliers_ = 0;           ///< contributions of this peer that were outliers
    std::size_t alike_averages_ = 0;           ///< in a row, until the warning about them
    std::unique_ptr<StateFollower> follower_;  ///< while this peer joins with a large state; or NULL
};

}  // namespace pccl::train
