// The schedule of AutoDiLoCo as a pure state machine. adaptive_schedule.cc follows a step through it.
//
// Guarantee: each step of the program reaches one average of each fragment, or a ReportLoss. At most one average is in flight, so
// all members make the same outer steps in the same order. It holds no parameter, thread or clock; one thread at a time calls it.
#pragma once

#include <algorithm>

#include "train/schedule/adaptive_events.h"

namespace pccl::train::adaptive {

/// Decides when AutoDiLoCo launches, applies and merges the average of each fragment. It turns each input into effects.
class AdaptiveSchedule {
public:
    /// The state of the present fragment sync.
    enum class Stage : std::uint8_t {
        /// The next sync can be launched.
        idle,
        /// The sync's average is running.
        in_flight,
        /// The sync's average has ended.
        arrived,
        /// The sync's outer step is made, but its verdict is not followed yet.
        applied,
        /// The sync has ended a full sync, and no other follows until the program has taken that model.
        holding
    };

    void step(const Facts &facts, const Input &input, Effects &effects);

    Stage stage() const { return stage_; }
    bool is_in_call() const { return call_ != Call::none; }
    const Plan &plan() const { return plan_; }
    /// Returns the work that the trainer must do in the program's next step.
    Work next_work(const Facts &facts) const;
    /// Returns how long an announced sync waits for this program before the peer makes it in the background.
    double grace_s(const Facts &facts) const;
    /// Returns whether the program has the model of a full sync that is valid for its present step.
    bool has_present_model(const Facts &facts) const;
    /// Returns whether the program's parameters need a merge or a reset: their base differs from the outer parameters by more
    /// than the steps in flight.
    bool is_behind() const { return (behind_ | spoiled_).any(); }
    /// Returns the steps by which this program was ahead of the run at its last sync, because its contribution did not count.
    std::uint64_t uncounted_steps() const { return uncounted_steps_; }
    bool has_sent_all() const { return std::ranges::max(unsent_, {}, &Steps::count).count == 0; }
    /// Returns the attachment of the full sync's model that this peer holds for its program.
    const std::string &attachment() const { return full_.attachment; }
    std::uint64_t run_step() const { return run_step_; }
    /// Returns the steps that a run must still send if it resumes from the present state.
    StepsByFragment steps_to_resume() const;

private:
    /// The kind of call that the schedule is working on.
    enum class Call : std::uint8_t {
        none,
        /// An inner step with Work::merge.
        merging_step,
        /// An inner step with Work::sync that began in Stage::idle.
        launching_step,
        /// An inner step with Work::sync that began in any other stage.
        applying_step,
        evaluating_step,
        evaluation,
        finish,
        launching_wait,
        applying_wait,
        /// A sync that the peer makes for its late program, whose parameters it must not touch.
        background_sync,
        apply_only
    };
    /// The effect whose answer comes next.
    enum class Awaited : std::uint8_t { nothing, admit, take_steps, launch, apply, verdict, rest, drop, merge, thaw, show_model };

    /// The last fragment sync.
    struct Sync {
        std::size_t fragment = 0;
        Steps sent;
        /// The number of the last inner step in `sent`.
        std::uint64_t last_sent = 0;
        /// The step of the run at which the sync was launched.
        std::uint64_t step = 0;
        Clock::Time launched_at;
        Verdict verdict;
    };
    /// The full sync that is being made, or that no other sync has followed yet.
    struct FullSync {
        Request request = Request::none;
        /// The step of the run for which the full sync was requested.
        std::uint64_t step = 0;
        /// The fragment syncs that the full sync still needs, including the present one.
        std::uint32_t syncs_left = 0;
        std::string attachment;
    };
    /// Describes the last model of a full sync that the program has taken.
    struct Shown {
        std::uint64_t steps_made = 0;
        /// The last step of the run for which that model satisfies a request of the program.
        std::uint64_t serves_until = 0;
    };

    void on(const InnerStep &in);
    void on(const Evaluate &in);
    void on(const Await &in);
    void on(const Forfeit &in);
    void on(const Kept &in);
    void on(const SetAside &in);
    void on(const TakenLate &in);
    void on(const Finish &in);
    void on(const Drain &in);
    void on(const AverageArrived &in);
    void on(const GraceExpired &in);
    void on(const Tick &in);
    void on(const Synchronized &in);
    void on(const Thawed &in);
    void on(const Failed &in);
    void on(const Left &in);
    void on(const Applied &in);
    void on(const VerdictAgreed &in);
    void on(const Agreed &in);
    void on(const Done &in);
    void on(const Admitted &in);
    void on(const Launched &in);

    void begin_call(Call call);
    void end_call();
    void begin_sync();
    void take_steps();
    void launch();
    void continue_call();
    void complete_sync();
    void after_sync();
    void merge();
    void after_merge();
    void skip_steps();
    void show_model();
    void after_model();
    void reset_spoiled();
    void drop_unsent(Fragments fragments, ReportLoss::Cause cause);
    void report_loss(std::uint64_t count, std::uint64_t last, ReportLoss::Cause cause);

    void emit(Effect effect) { effects_->push_back(std::move(effect)); }
    void ask(Effect effect, Awaited awaited);
    void answered(Awaited awaited);
    void move_to(Stage stage);

    Request own_request() const;
    Fragments all_fragments() const { return (1U << facts_.fragments) - 1; }
    Fragments with_unsent_steps() const;
    bool is_averaging() const { return stage_ == Stage::in_flight || stage_ == Stage::arrived; }
    bool is_sync_due(const Facts &facts, std::uint64_t step) const;
    bool is_slow(const Facts &facts) const { return facts.step_s > 1.25 * plan_.step_s; }
    bool has_final_model(const Facts &facts) const;
    double interval_s() const { return static_cast<double>(plan_.interval) * plan_.step_s; }

    // These two fields are valid only during step().
    Facts facts_;
    Effects *effects_ = nullptr;

    Stage stage_ = Stage::idle;
    Call call_ = Call::none;
    Awaited awaited_ = Awaited::nothing;

    // These fields are equal at all members after the same sync.
    Plan plan_;
    /// The largest step that a member has reported.
    std::uint64_t run_step_ = 0;
    /// The number of the first sync before which the members may try an admission again.
    std::uint64_t admits_from_ = 0;
    /// The step of the run at the last admission.
    std::uint64_t admitted_at_ = 0;
    FullSync full_;

    Sync sync_;
    Clock::Time arrived_at_;
    /// The duration of the last sync's average at this member.
    double average_s_ = 0.0;
    /// The number of the last step that the program has made as a member of the run.
    std::uint64_t last_step_ = 0;
    /// For each fragment, the program's latest steps, which no contribution contains yet.
    StepsByFragment unsent_{};
    /// The fragments in which the program's parameters lack outer steps.
    Fragments behind_;
    /// The fragments that have unsent values of steps that count as sent, because quantization has erased them.
    Fragments erased_;
    /// The fragments in which the program's parameters must be reset to the outer parameters.
    Fragments spoiled_;
    std::array<Staleness, kSyncsPerRound> staleness_{};
    std::uint64_t uncounted_steps_ = 0;
    std::optional<Shown> shown_;
    /// The attachment that the program has passed to its present call.
    std::string attachment_;
    /// The number of consecutive admissions that this peer's late program has prevented.
    std::uint32_t vetoes_ = 0;
};

}  // namespace pccl::train::adaptive
