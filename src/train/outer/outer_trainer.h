// DiLoCo and its family: each peer makes inner steps alone, pseudo-gradients are averaged, and all peers make the same outer
// step.
//
// One state machine serves all these methods. A *fragment* (the whole model, except for streaming) begins an outer step every
// sync_every inner steps: its pseudo-gradient is computed and its average launched. The average is applied immediately (DiLoCo),
// some inner steps later (streaming), or when the next average is launched (async, eager, CO2; pcclOuterAuto can
// shorten that). After a fragment has begun, the
// trainer asks for newcomers; with a large state it asks before (outer_admission.cc).
// A round can be made without a program that is late (attendance.h): its peer then contributes
// nothing, and does not touch the parameters until the program's next step.
//
// With Schedule::planned, a plan and the arrival of averages decide when these things happen (planned_turns.cc).
//
// This class has the round: take, launch, collect, apply, merge. Admission, Participation and StateHealth have the other states.
//
// Invariant: the shared state (outer parameters, momentum, counters) is a function of the previous shared state and of averages
// only. It changes in the same order at all members, completely or not at all.
#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <vector>

#include "train/average/average_streams.h"
#include "train/average/averager.h"
#include "train/average/sharded_step.h"
#include "train/catch_up/state_follower.h"
#include "train/catch_up/state_source.h"
#include "train/compute/auto_rule.h"
#include "train/compute/outer_rule.h"
#include "train/outer/attendance.h"
#include "train/outer/loss_of_defaults.h"
#include "train/outer/participation.h"
#include "train/outer/state_health.h"
#include "train/plan/turns.h"
#include "train/schedule/admission.h"
#include "train/schedule/rounds.h"
#include "train/trainer.h"

namespace pccl::train {

class OuterTrainer final : public Trainer {
public:
    OuterTrainer(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives, std::vector<Parameter> parameters);
    ~OuterTrainer() override;

    bool is_due() override;
    std::string take_attachment() override { return turns_ ? std::exchange(turns_->attachment, {}) : ""; }
    void add_cost(double seconds) override {
        if (turns_) turns_->pace.add_cost(seconds);
    }

private:
    using Presence = Attendance::Presence;

    /// When the members thaw parameters. An average tells all of them.
    enum class Thawing : std::uint8_t { never, at_boundary, at_end };

    /// An average that was launched.
    struct Flight {
        std::size_t fragment = 0;
        std::uint64_t apply_at = 0;  ///< inner step of the run; see lands_by()
        bool contributed = true;     ///< false: it was launched without the program
    };

    /// The average in flight of a fragment, in an exact checkpoint and in the shared state.
    struct FlightRecord {
        std::uint64_t kind = 0;  ///< 0: there is none
        std::uint64_t apply_at = 0;
        double average_s = 0.0, step_s = 0.0;
    };

    /// The reasons for which the members must meet between two averages. Equal at all members, and in all groups.
    struct Regrouping {
        bool admits = false, has_too_few = false, repairs = false, thaws = false;
        explicit operator bool() const { return admits || has_too_few || repairs || thaws; }
    };

    Status open() override;
    Status advance(bool end_round) override;
    Status on_synchronized(const SyncResult &result) override;
    void abandon() override;
    Status conclude() override;
    void stop() override;
    void add_shared(std::vector<pcclTensorInfo_t> &tensors) override;
    Status attend() override;
    bool is_known_due() const override;
    bool may_depart() const override {
        const bool is_due_within_rounds = attendance_ || config_.round_ms != 0 || auto_rule_.adapts_delay();
        return (!is_due_within_rounds && !looks_at(state_.counters.inner_steps)) || round_steps_ == 0;
    }
    double most_seconds_to_outer_step() const override {
        if (config_.round_ms == 0) return Trainer::most_seconds_to_outer_step();
        return 1e-3 * config_.round_ms - std::chrono::duration<double>(collectives_->clock().now() - round_start_).count();
    }
    std::uint64_t steps_to_outer_step() const override {
        const std::uint64_t step = state_.counters.inner_steps;
        return (turns_ ? std::max(turns_->plan.next_sync_at, step + 1) : rounds_->end(step + 1)) - step;
    }
    bool is_absent() const override { return participation_.is_absent(); }
    bool stands_in() const override { return !participation_.waits(); }
    /// The second synchronization of pcclNewcomersResync cannot wait for a round in which no program is late.
    bool offers_program_tensors() const override { return !attendance_ || !admission_.synchronizes_again(); }
    void begin_use() const override;
    void end_use() const override;

    Status count_step(bool end_round);
    bool lands_by(std::uint64_t step) const;
    Status land_due();
    Status land();
    Status begin_due();
    bool asks_ahead(std::uint64_t step) const;
    /// `admits`: with a large state, newcomers can enter before the launch.
    Status begin(std::size_t fragment, bool admits = true);
    Status begin_delayed(std::size_t fragment, bool admits = true);
    /// `wait`: the members know that newcomers wait.
    Status boundary(bool wait = false);
    Status add_needs(Regrouping &needs);
    Status regroup(const Regrouping &needs, SyncResult &result);
    Status drain();
    std::uint64_t common_digest();
    Clock::Time now() const { return collectives_->clock().now(); }
    Status collect(bool &has_average);
    Status resynchronize();
    void announce_arrival();
    void forget_round();
    void restart_from_outer_state();
    void claim_average(std::size_t fragment);
    bool computes_difference() const;
    bool is_optimistic() const;
    float *pseudo_gradient_of(const Fragment &fragment) const { return state_.pseudo_gradient + state_.place_of(fragment); }
    std::size_t index_of(const Fragment &fragment) const {
        return static_cast<std::size_t>(&fragment - layout_.fragments.data());
    }
    void take_pseudo_gradient(const Fragment &fragment);
    Contribution buffers_for(std::size_t fragment);
    Status launch(std::size_t fragment, bool entering = false);
    /// `published`: if it is not NULL, the step may write the new outer parameters to the program's, and then sets it.
    Status apply(const Fragment &fragment, bool *published = nullptr);
    StepFactors factors_of(std::size_t fragment) const;
    bool delayed() const;
    bool has_schedule() const;
    bool replaces_residual(const Average &average) const;

    // In outer_absence.cc.
    Attendance::Round present_round() const;
    Presence own_presence() const;
    std::optional<Attendance::Round> stand_in(Presence presence);
    Status meet(Presence &presence);
    Status miss_round();
    Status leave_for_newcomers();
    Status return_to_run();

    // In outer_merge.cc.
    void merge(const Fragment &fragment);
    Status carry(const Fragment &fragment, bool has_average);
    Status replace_guess(const Fragment &fragment, bool has_average);
    void keep_unsent(const Fragment &fragment);
    void restart(const Fragment &fragment);
    void follow(const Fragment &fragment, float *from, const float *start = nullptr);
    void heal(const Fragment &merged);
    std::size_t not_finite_in(const Fragment &fragment) const;

    // In outer_faults.cc.
    Status note_contributions(const Fragment &fragment, const Average &average);
    void note_outliers(const Fragment &fragment, const Outliers &outliers);
    void advise_on_defaults();
    void note_agreement(const AverageMeasures &measures);
    Status note_step_overflow(const Fragment &fragment, std::size_t element);

    // In outer_admission.cc.
    Status enter() override;
    Status connect() override;
    void on_quorum(bool enough) override;
    void on_relocated(const std::string &name, void *data) override;
    StatePieces pieces() const;
    bool is_large() const;
    void make_follower();
    Status receive_run();
    Status join_launch();
    Status agree_to_admit(bool &admits);
    Status admit_before_launch();

    // In young_run.cc.
    bool looks_at(std::uint64_t step) const;
    bool averages_at(std::uint64_t step) const;
    Status advance_to(std::uint64_t last, bool continues = true);
    Status serve_newcomers() override;
    Status admit_within_round(bool averages, bool continues);

    // In outer_thaw.cc.
    Status regrow(const std::function<Status(OuterState &, Growth &)> &grow) override;
    Status thaw_parameters();
    void begin_at_outer_values(std::span<const Segment> added);

    // In last_round.cc.
    Status conclude_with_last_round() override;
    bool has_steps(std::size_t fragment) const;
    Status make_last_rounds();
    Status between_last_rounds();

    // In planned_turns.cc.
    bool is_turn_due(std::uint64_t step) const;
    Presence planned_presence() const;
    Status step_by_plan(bool end_round);
    Status take_turn();
    Status miss_turn();
    void tend_turn();
    void announce_turn();
    Status begin_turn();
    Status launch_turn();
    void plan_contribution(Contribution &c, std::size_t fragment);
    Status apply_turn();
    Status settle_turn();
    Status land_turn();
    void report_plan();
    void merge_turns();
    void renew(const Fragment &fragment);
    void heal_turns(const Fragment &found, std::size_t element);

    // In full_round.cc.
    Status ask_for_full_round(Wish wish);
    Status complete_full_round();
    Status end_long_hold();
    Status take_model();
    bool has_present_model() const;
    bool has_final_model() const;
    Status show_model(const std::string &attachment) override;
    Status end_by_plan();

    // In planned_membership.cc.
    Status admit_between_turns(bool &synchronized);
    Status restart_turns(const SyncResult &result);
    void keep_turns(OwnState &own) const;

    // In outer_resume.cc.
    Status keep(OwnState &own) override;
    bool fits(const OwnState &own) const override;
    void offer(const OwnState &own) override;
    Status keep_flights(OwnState &own, bool &complete);
    Status resume(const OwnState &own);
    Status resume_flights(const OwnState *own);

    const OuterRule rule_;
    const AutoRule auto_rule_;
    std::optional<Rounds> rounds_;           ///< has a value after open()
    std::unique_ptr<Turns> turns_;           ///< with Schedule::planned; or NULL
    std::unique_ptr<Arithmetic> averaging_;  ///< of the averager's thread
    std::vector<StoredAverage> averages_;    ///< by fragment
    std::vector<StepFactors> planned_;       ///< by fragment: pcclOuterAuto's step for the average that has arrived
    std::vector<NormHistory> norms_;         ///< by fragment
    DeviceBus bus_{parameters_, config_.stream};
    std::optional<StreamedDifference> streamed_;  ///< of `difference_`
    std::optional<Difference> difference_;        ///< of the average in flight
    std::unique_ptr<AverageStreams> streams_;     ///< or NULL
    std::unique_ptr<ShardedStep> sharded_;        ///< or NULL
    std::unique_ptr<Reducer> whole_;              ///< or NULL
    std::unique_ptr<Averager> averager_;          ///< uses sharded_ or whole_
    std::deque<Flight> flights_;                  ///< in order of launch
    std::uint64_t round_steps_ = 0;               ///< inner steps made here since the last contribution
    std::uint64_t steps_made_ = 0;                ///< by this program
    std::vector<std::uint64_t> contributed_at_;   ///< by fragment: `steps_made_` at its last contribution
    Clock::Time round_start_;
    Clock::Time left_at_;               ///< the end of the program's last call
    double steps_s_ = 0.0;              ///< time of the inner steps since the last contribution
    double average_s_ = 0.0;            ///< time of the last average
    std::uint64_t quiet_at_ = 0;        ///< the inner step at which the run began or ended, with no steps to average
    double last_weight_ = 0.0;          ///< of the last contribution
    std::uint64_t own_outliers_ = 0;    ///< contributions of this peer that were outliers
    std::size_t alike_averages_ = 0;    ///< in a row, until the warning about them
    std::uint32_t launched_world_ = 0;  ///< of the last average
    LossOfDefaults loss_of_defaults_{config_};

    std::size_t last_launches_ = 0;  ///< averages that the last rounds still need
    Thawing thawing_ = Thawing::never;
    Admission admission_;
    Participation participation_;
    StateHealth health_;

    std::vector<FlightRecord> shared_flights_;  ///< by fragment, during resume_flights()
    std::unique_ptr<StateSource> source_;       ///< of a large state; or NULL
    std::unique_ptr<StateFollower> follower_;   ///< while this peer joins with a large state; or NULL
    std::unique_ptr<Attendance> attendance_;    ///< or NULL
    Presence presence_ = Presence::stepping;    ///< of the island, in the present step
};

}  // namespace pccl::train
