// Carries out the effects of a FixedSchedule, for DiLoCo and for the methods that delay, stream or thin its average.
#pragma once

#include "train/methods/fixed/loss_of_defaults.h"
#include "train/methods/fixed/staged_difference.h"
#include "train/methods/outer/outer_method.h"
#include "train/schedule/fixed_schedule.h"

namespace pccl::train {

/// Carries out the methods that average after fixed numbers of inner steps. Its FixedSchedule decides what happens when.
class FixedMethod final : public OuterMethod {
public:
    explicit FixedMethod(const OuterRounds::Uses &uses)
        : OuterMethod(uses), config_(uses.config), collectives_(uses.collectives), interrupts_(uses.interrupts),
          consensus_(uses.consensus), program_(uses.program), stop_(uses.stop), participation_(uses.participation),
          model_(uses.model), run_(uses.run), reporter_(uses.reporter) {}
    ~FixedMethod() override { rounds_.end_threads(); }

    bool is_due() override { return participation_.answer(own_presence() >= Presence::called || is_scheduled()); }
    Queueing queue_on(void *stream, std::optional<std::span<std::byte>> buffer) override;

private:
    using Presence = Attendance::Presence;
    using Answer = std::optional<fixed::Input>;

    /// Describes the pending average of a fragment, in an exact checkpoint and in the shared state.
    struct PendingRecord {
        /// It is 0 if no average is pending, 1 if the pending one has no result to apply, and 2 if it has one.
        std::uint64_t kind = 0;
        std::uint64_t apply_at = 0;
        double average_s = 0.0;
        double step_s = 0.0;
    };

    Status open() override;
    Status check_end_of_round() const override;
    Status advance(bool end_round) override;
    Status serve_newcomers() override;
    Status conclude() override;
    Status conclude_with_last_round() override;
    void abandon() override;
    void stop() override;
    bool is_known_due() const override {
        return rounds_.presence() >= Presence::called || (!participation_.is_late() && is_scheduled());
    }
    bool may_depart() const override { return schedule_.is_between_rounds(); }
    double most_seconds_to_outer_step() const override { return schedule_.seconds_left_in_round(now()); }
    std::uint64_t steps_to_outer_step() const override {
        return schedule_.rounds().end(state_.counters.inner_steps + 1) - state_.counters.inner_steps;
    }
    /// Returns whether a synchronization includes the program's tensors. With a quorum, the second one of pcclNewcomersResync
    /// does not, because it cannot wait for a round in which no program is late.
    bool offers_program_tensors() const override { return !rounds_.attendance() || !rounds_.admission().synchronizes_again(); }

    Attendance::Round present_round() const override { return schedule_.rounds().present(); }
    Presence own_presence() override;
    Status miss_round() override;
    void announce() override;
    Status drain() override;
    Status restart_schedule(const SyncResult &result, Held held) override;
    Status join_launch() override;
    FetchLimits fetch_limits() const override {
        return {collectives_.large_state_bytes(), collectives_.large_state_bytes() / FetchLimits::kPiecesOfLargeState};
    }

    fixed::Effects feed(const fixed::Input &input);
    Status run(fixed::Input input);
    Status carry_out(const fixed::Admit &effect, Answer &answer);
    Status carry_out(const fixed::Apply &effect, Answer &answer);
    Status carry_out(const fixed::EndDelayedRound &effect, Answer &answer);
    Status carry_out(const fixed::Launch &effect, Answer &answer);
    Status carry_out(const fixed::AskAhead &effect, Answer &answer);
    Status carry_out(const fixed::BeginLastRound &effect, Answer &answer);
    Status carry_out(const fixed::AwaitOthers &effect, Answer &answer);
    Status carry_out(const fixed::AskForEnd &effect, Answer &answer);

    Arithmetic &arithmetic() const { return model_.arithmetic(); }
    Clock::Time now() const { return collectives_.clock().now(); }
    bool is_scheduled() const { return !traits_.is_local() && schedule_.is_next_step_due(); }
    bool stages_contributions() const;
    Status take_pseudo_gradient(const Fragment &fragment, Contribution *c = nullptr);
    Status collect_earliest(bool &has_average);
    Status resynchronize();
    void restart_from_outer_state();

    // These functions set the program's parameters after an outer step. They are defined in fixed_merge.cc.
    Status apply_and_merge();
    void merge(const Fragment &fragment);
    void replace(const Fragment &fragment);
    Status carry(const Fragment &fragment, bool has_average);
    Status replace_guess(const Fragment &fragment, bool has_average);
    void keep_unsent(const Fragment &fragment);
    void restart(const Fragment &fragment);
    void follow(const Fragment &fragment, float *from, const float *start = nullptr);
    void heal(const Fragment &merged);
    Status return_to_run();
    bool has_made_last_round() const;

    // These functions save and resume exact checkpoints. They are defined in fixed_resume.cc.
    void add_shared(std::vector<pcclTensorInfo_t> &tensors) override;
    Status keep(OwnState &own) override;
    bool fits(const OwnState &own) const override;
    void offer(const OwnState &own) override;
    Status keep_pending(OwnState &own, bool &complete);
    Status resume(const OwnState &own);
    Status resume_pending(const OwnState *own);

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Interrupts &interrupts_;
    IslandConsensus &consensus_;
    const ProgramFacts &program_;
    const StopState &stop_;
    Participation &participation_;
    Model &model_;
    RunMembership &run_;
    Reporter &reporter_;
    const MethodTraits &traits_ = traits_of(config_);
    OuterState &state_ = model_.state();
    pcclTrainerStatus_t &status_ = reporter_.status();

    fixed::FixedSchedule schedule_{config_, state_.counters};
    /// The time at which the program's last step returned from the trainer.
    Clock::Time left_at_;
    /// The total time of the inner steps since the last contribution.
    double steps_s_ = 0.0;
    /// The duration of the last average.
    double average_s_ = 0.0;
    /// The weight of this peer's last contribution.
    double last_weight_ = 0.0;
    StagedDifference staged_{model_.parameters(), model_.layout(), state_};
    LossOfDefaults loss_of_defaults_{config_};
    /// The pending average of each fragment, as a tensor of the shared state. It is empty outside resume_pending().
    std::vector<PendingRecord> shared_pending_;
};

}  // namespace pccl::train
