// DiLoCo and its family: each peer makes inner steps alone, pseudo-gradients are averaged, and all peers make the same outer
// step.
//
// A schedule (train/schedule) decides when a *fragment* of the model is averaged. This class carries out the effects that all
// schedules have: launch, collect and apply through a FragmentSync, and the admission. FixedMethod and AdaptiveMethod each
// have one of these objects and one schedule, and merge outer steps into the program's parameters.
// A round can be made without a program that is late (attendance.h): its peer then contributes
// nothing, and does not touch the parameters until the program's next step.
//
// Invariant: the shared state (outer parameters, momentum, counters) is a function of the previous shared state and of averages
// only. It changes in the same order at all members, completely or not at all.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "train/catch_up/state_follower.h"
#include "train/compute/auto_rule.h"
#include "train/core/interrupts.h"
#include "train/core/membership_calls.h"
#include "train/core/model.h"
#include "train/core/model_definition.h"
#include "train/core/participation.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/shared_tensors.h"
#include "train/core/stop_state.h"
#include "train/core/thawer.h"
#include "train/methods/outer/attendance.h"
#include "train/methods/outer/fault_reports.h"
#include "train/methods/outer/fragment_sync.h"
#include "train/methods/outer/state_health.h"
#include "train/schedule/admission.h"

namespace pccl::train {

/// How newcomers fetch the state in the background.
struct FetchLimits {
    static constexpr std::size_t kPiecesOfLargeState = 16;

    /// A smaller state is sent at the admission.
    std::size_t least_state_bytes = 0;
    std::size_t piece_bytes = 0;
    /// Whether a newcomer that cannot catch up fails, and does not make the members wait.
    bool gives_up = false;
};

/// The calls that OuterRounds makes on the method, which knows the schedule.
class ScheduleHooks {
public:
    virtual ~ScheduleHooks() = default;
    virtual Attendance::Round present_round() const = 0;
    /// Returns the presence of this program at its next step, if it has prepared its parameters.
    virtual Attendance::Presence own_presence() = 0;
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
    /// Does Method::abandon(), after this peer was cut off within join_launch().
    virtual void abandon() = 0;
};

class OuterRounds {
public:
    using Presence = Attendance::Presence;

    /// The objects that the rounds use. They must outlive the rounds.
    struct Uses {
        const pcclTrainerConfig_t &config;
        Collectives &collectives;
        Interrupts &interrupts;
        IslandConsensus &consensus;
        ProgramFacts &program;
        StopState &stop;
        Participation &participation;
        Model &model;
        const ModelDefinition &definition;
        const SharedTensors &tensors;
        Safeguard &safeguard;
        RunMembership &run;
        Reporter &reporter;
        Thawer &thawer;
        MembershipCalls &membership;
    };

    /// When the members thaw parameters. An average tells all of them.
    enum class Thawing : std::uint8_t { never, at_boundary, at_end };

    struct AdmissionRequest {
        Admission::Point point = Admission::Point::after_launch;
        std::uint64_t step = 0;  ///< the largest inner step that this peer knows
        bool continues = true;   ///< the program is not finishing
        bool yields = false;     ///< this peer leaves the run if its late program would prevent the admission
    };

    OuterRounds(const Uses &uses, ScheduleHooks &schedule);

    // ---- Averages, in outer_rounds.cc

    Status open();
    void abandon();
    void stop();
    /// The method must call this in its destructor, because the threads use its members.
    void end_threads();
    FragmentSync::Owner owner_of_syncs();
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
    Status on_synchronized(const SyncResult &result);

    /// It exists after open().
    FragmentSync &sync() const { return *sync_; }
    bool is_open() const { return sync_ != nullptr; }
    const AutoRule &auto_rule() const { return auto_rule_; }
    StateHealth &health() { return health_; }

    // ---- Rounds without the program, in outer_absence.cc

    void track_attendance(Attendance::Options options);
    /// Returns NULL before track_attendance().
    Attendance *attendance() const { return attendance_.get(); }
    /// Returns the presence of the island in the present step.
    Presence presence() const { return presence_; }
    void begin_use() const;
    void end_use() const;
    Status attend();
    /// Makes a round on another thread than the program's. Its events are reported by the program's next step.
    Status without_program(const std::function<Status()> &round);
    /// Makes a round without the program. The parameters belong to the program meanwhile.
    Status sync_in_background(const std::function<Status()> &round);
    Status leave_for_newcomers();

    // ---- Newcomers, in outer_admission.cc and outer_joining.cc

    Status admit(const AdmissionRequest &request, Admission::Outcome &result);
    Admission &admission() { return admission_; }
    const Admission &admission() const { return admission_; }
    /// Returns the number of the program's tensors that newcomers receive.
    std::uint32_t shared_tensors() const { return static_cast<std::uint32_t>(tensors_.all().size()); }
    Status enter();
    Status connect(Collectives &collectives);
    void on_quorum(bool enough);
    bool offer_tensors(bool are_filled);
    void on_relocated(const std::string &name, void *data);

    // ---- Thawing, in outer_thaw.cc

    /// Returns whether an average has told the members to thaw parameters.
    bool must_thaw() const { return thawing_ != Thawing::never; }
    Status thaw_parameters();
    Status regrow(const GrowthHook::Grow &grow);

private:
    std::optional<Attendance::Round> stand_in(Presence presence);
    Status meet(Presence &presence);
    Status add_needs(Admission::Needs &needs);
    Status regroup(const Admission::Needs &needs, bool before_launch, SyncResult &result);
    void request_repair();
    StatePieces pieces() const;
    bool is_large() const;
    void count_fetched();
    void make_follower();
    Status receive_run();
    void begin_at_outer_values(std::span<const Segment> added);

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    Interrupts &interrupts_;
    IslandConsensus &consensus_;
    ProgramFacts &program_;
    StopState &stop_;
    Participation &participation_;
    Model &model_;
    const ModelDefinition &definition_;
    const SharedTensors &tensors_;
    Safeguard &safeguard_;
    RunMembership &run_;
    Reporter &reporter_;
    Thawer &thawer_;
    MembershipCalls &membership_;
    ScheduleHooks &schedule_;
    const MethodTraits &traits_ = traits_of(config_);
    OuterState &state_ = model_.state();
    pcclTrainerStatus_t &status_ = reporter_.status();

    const AutoRule auto_rule_{config_};
    FaultReports faults_{config_, collectives_, model_, reporter_};
    std::unique_ptr<FragmentSync> sync_;
    Thawing thawing_ = Thawing::never;
    Admission admission_;
    StateHealth health_;
    std::unique_ptr<Attendance> attendance_;
    Presence presence_ = Presence::stepping;
    /// It exists while this peer joins with a large state.
    std::unique_ptr<StateFollower> follower_;
};

}  // namespace pccl::train
