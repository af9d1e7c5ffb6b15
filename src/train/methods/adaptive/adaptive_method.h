// Carries out the effects of an AdaptiveSchedule, for AutoDiLoCo. docs/internals/auto-diloco.md is the overview.
//
// The program's thread and the attendance's thread feed the schedule, and exclude each other (attendance.h). The averager's
// thread writes only `verdict`, `erased` and `has_arrived` of `last_`, and what overlapped_sync.h names.
#pragma once

#include <atomic>

#include "train/methods/adaptive/erased_steps.h"
#include "train/methods/adaptive/overlapped_sync.h"
#include "train/methods/adaptive/pace.h"
#include "train/methods/adaptive/plan_reports.h"
#include "train/methods/adaptive/suspension.h"
#include "train/methods/adaptive/sync_report.h"
#include "train/methods/outer/outer_method.h"
#include "train/schedule/adaptive_schedule.h"

namespace pccl::train {

/// The method AutoDiLoCo. It turns the program's calls and background events into inputs of its AdaptiveSchedule.
class AdaptiveMethod final : public OuterMethod {
public:
    AdaptiveMethod(const OuterRounds::Uses &uses, const SharedEpochs &epochs)
        : OuterMethod(uses), config_(uses.config), collectives_(uses.collectives), interrupts_(uses.interrupts),
          consensus_(uses.consensus), program_(uses.program), stop_(uses.stop), participation_(uses.participation),
          model_(uses.model), run_(uses.run), reporter_(uses.reporter), membership_(uses.membership), epochs_(epochs) {}
    ~AdaptiveMethod() override { rounds_.end_threads(); }

    bool is_due() override { return participation_.answer(own_presence() >= Presence::called); }
    std::string take_attachment() override { return std::exchange(attachments_.taken, {}); }
    void add_cost(double seconds) override { pace_.add_cost(seconds); }
    Queueing queue_on(void *stream, std::optional<std::span<std::byte>> buffer) override;

private:
    /// The input with which an effect answers the schedule. It is empty for an effect without an answer.
    using Answer = std::optional<adaptive::Input>;
    using Presence = Attendance::Presence;
    using Stage = adaptive::AdaptiveSchedule::Stage;

    Status open() override;
    Status advance(bool end_round) override;
    Status advance_schedule(bool end_round, bool is_due);
    Status show_model(const std::string &attachment) override;
    Status serve_newcomers() override;
    Status conclude() override;
    Status conclude_with_last_round() override;
    void abandon() override;
    void begin_use() const override;
    void end_use() const override;
    bool is_known_due() const override { return rounds_.presence() >= Presence::called; }
    std::uint64_t steps_to_outer_step() const override { return std::max(schedule_.plan().next_sync_at, clock() + 1) - clock(); }
    /// Returns the number by which peers decide whose state is newer. Rounds differ in length, so the count of outer steps alone
    /// does not show that.
    std::uint64_t progress(const Counters &counters) const override {
        return std::max(counters.run.outer_steps, counters.run.model_steps);
    }
    std::uint32_t withheld_tensors() const override { return participation_.is_absent() ? rounds_.shared_tensors() : 0; }
    void add_shared(std::vector<pcclTensorInfo_t> &tensors) override;
    Status regrow(const Grow &grow) override;
    Status keep(OwnState &own) override;
    bool fits(const OwnState &own) const override;

    Attendance::Round present_round() const override { return static_cast<Attendance::Round>(schedule_.plan().syncs); }
    Presence own_presence() override;
    Status miss_round() override;
    void announce() override { announce_sync(schedule_.plan().syncs); }
    Status restart_schedule(const SyncResult &result, Held held) override;
    FetchLimits fetch_limits() const override;

    /// Returns the schedule's present step, which counts the steps of the fastest member. That is the inner step, except with
    /// shared epochs, where `inner_steps` counts samples.
    std::uint64_t clock() const { return epochs_ ? clock_ : state_.counters.inner_steps; }
    void set_clock(std::uint64_t step) { (epochs_ ? clock_ : state_.counters.inner_steps) = step; }
    Arithmetic &arithmetic() const { return model_.arithmetic(); }
    Clock::Time now() const { return collectives_.clock().now(); }
    adaptive::Facts facts() const;
    Status await_run(std::uint64_t most_ahead);
    void note_arrival();
    Status run(adaptive::Input input);
    Status evaluate(const std::string &attachment);
    void tick();
    void leave_schedule();
    /// Returns the counters for the state's digest. Their inner step is 0, because the members are at different inner steps.
    Counters shared_counters() const { return state_.counters.at_step(0); }

    // These functions admit newcomers and suspend a slow peer. They are defined in adaptive_joining.cc.
    Status enter() override;
    std::uint64_t holds_until() const;
    /// Returns whether this peer has held back far more steps than a round has, so that the state stayed constant for newcomers.
    /// A few further steps are tolerated after the first sync, and with `ignores_few` also before it.
    bool has_held_steps(bool ignores_few = false) const;
    Status send_held_steps() override;
    void keep_held_steps() override;
    Status await_held_steps();
    bool is_urged() const;
    bool has_members(std::uint64_t count) const;
    void publish_plan(const Plan &plan);
    void prepare_for_newcomers() override;
    bool must_rest() const override { return suspension_.is_pending(); }
    Status rest_and_return() override;

    // These functions implement shared epochs. They are defined in adaptive_epochs.cc.
    Status sync_for_samples(const std::string &attachment) override;
    void on_epoch_begins() override { pace_.call_ends(now(), 0.0); }
    Status assign_slots();
    Status report_samples(std::optional<std::uint64_t> whole_step, std::vector<std::uint64_t> &words);
    Status add_samples(const adaptive::Launch &launch, SyncReport &report);
    Status follow_samples(const SyncVerdict &own, adaptive::VerdictAgreed &verdict);
    bool has_all_samples() const;
    void end_divided_step();
    void move_position();
    void await_call(double most_s);
    double interval_s() const { return static_cast<double>(schedule_.plan().interval) * schedule_.plan().step_s; }
    Status forfeit_if_overdue();
    Status keep_epoch_model();
    Status show_epoch_model();

    // These functions carry out the schedule's effects. They are defined in adaptive_effects.cc.
    Status carry_out(const adaptive::Admit &effect, Answer &answer);
    Status carry_out(const adaptive::TakeSteps &effect, Answer &answer);
    Status carry_out(const adaptive::Launch &effect, Answer &answer);
    Status carry_out(const adaptive::Apply &effect, Answer &answer);
    Status carry_out(const adaptive::AgreeOnVerdict &effect, Answer &answer);
    Status carry_out(const adaptive::Agree &effect, Answer &answer);
    Status carry_out(const adaptive::Merge &effect, Answer &answer);
    Status carry_out(const adaptive::Thaw &effect, Answer &answer);
    Status carry_out(const adaptive::ShowModel &effect, Answer &answer);
    Status carry_out(const adaptive::Reset &effect, Answer &answer);
    Status carry_out(const adaptive::SkipTo &effect, Answer &answer);
    Status carry_out(const adaptive::Announce &effect, Answer &answer);
    Status carry_out(const adaptive::AskAhead &effect, Answer &answer);
    Status carry_out(const adaptive::CheckInterrupt &effect, Answer &answer);
    Status carry_out(const adaptive::ReportPlan &effect, Answer &answer);
    Status carry_out(const adaptive::ReportLoss &effect, Answer &answer);
    Status carry_out(adaptive::Warning effect, Answer &answer);
    adaptive::Steps in_common_unit(adaptive::Steps steps) const;
    double weight_of(const adaptive::Steps &steps) const;
    StepFactors choose_step(std::size_t fragment, const Counters &counters, const RateScale &scale, AverageMeasures measures);
    void announce_sync(std::uint64_t sync);
    void reset(const Fragment &fragment);
    adaptive::Done heal(const Fragment &found, std::size_t element);

    // These functions let the program train during the arithmetic of a sync. They are defined in adaptive_overlap.cc.
    void begin_queued_step();
    void end_queued_step(std::optional<double> blocked_s);
    void settle_state() override;
    /// As settle_state(), and then makes the base that of the program's present parameters.
    void settle_base();
    void stop() override;

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Interrupts &interrupts_;
    IslandConsensus &consensus_;
    ProgramFacts &program_;
    const StopState &stop_;
    Participation &participation_;
    Model &model_;
    RunMembership &run_;
    Reporter &reporter_;
    const MembershipCalls &membership_;
    const SharedEpochs &epochs_;
    OuterState &state_ = model_.state();

    adaptive::AdaptiveSchedule schedule_;
    /// The timing of the program's steps. It is mutable because a call that only reads can also wait for an outer step.
    mutable Pace pace_;
    /// The timing of the steps on the GPU. A thread of the driver shares it.
    const std::shared_ptr<DevicePace> device_pace_ = std::make_shared<DevicePace>();
    /// No work is queued on the GPU until the program has made this many steps, because the GPU has been late.
    std::uint64_t queues_from_ = 0;
    /// The copy of the plan that a synchronization of the shared state sends or receives as a tensor.
    Plan shared_plan_;
    PlanReports plan_reports_{collectives_, program_, epochs_, model_, reporter_};
    Suspension suspension_{config_, collectives_, interrupts_, consensus_, run_, reporter_};
    Clock::Time announced_at_;

    /// Opaque bytes that accompany the run's model, such as its buffers.
    struct Attachments {
        /// The attachment of the model that the program has taken last.
        std::string taken;
        /// With shared epochs, the newest one that has arrived. It is kept until the program takes the model that belongs to it.
        std::string unseen;
        /// The attachment that the program has passed to its present call, in which it waits for samples.
        std::string waiting;
    };
    Attachments attachments_;

    /// The weight of the program's last inner step.
    double last_weight_ = 1.0;

    // The following type and fields serve shared epochs.
    /// A copy of the model at the end of an epoch, kept for a program that will validate it later.
    struct EpochModel {
        std::uint64_t position = 0;
        std::vector<float> values;
        std::string attachment;
    };
    /// The models of the epochs that the run has ended before this program reached them, oldest first.
    std::deque<EpochModel> epoch_models_;
    /// The value of clock() with shared epochs.
    std::uint64_t clock_ = 0;
    /// The syncs that the program has begun since its last step, while it waits for samples.
    std::uint64_t syncs_without_step_ = 0;

    /// Describes the last fragment sync.
    struct LastSync {
        struct Costs {
            std::uint64_t sent_bytes = 0;
            double arithmetic_s = 0.0;
        };

        std::atomic<bool> has_arrived{false};
        /// Whether newcomers were fetching the state from this peer when it launched the sync.
        bool had_followers = false;
        SyncVerdict verdict;
        ErasedSteps erased;
        double average_s = 0.0;
        Costs costs;
        /// The outcome of the sync's outer step. That step can fail in the background; the call that follows the verdict then
        /// fails.
        Status applied;
    };
    LastSync last_;
    /// It exists after open().
    std::optional<OverlappedSync> overlap_;
};

}  // namespace pccl::train
