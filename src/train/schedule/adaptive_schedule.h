// The schedule of AutoDiLoCo as a pure state machine. adaptive_schedule.cc follows a step through it.
//
// Guarantee: each step of the program reaches one average of each fragment, or a ReportLoss. At most one average is in flight, so
// all members make the same outer steps in the same order. It holds no parameter, thread or clock; one thread at a time calls it.
#pragma once

#include <algorithm>

#include "train/schedule/adaptive_events.h"

namespace pccl::train::adaptive {

class AdaptiveSchedule {
public:
    /// The state of the present fragment sync.
    enum class Stage : std::uint8_t {
        idle,       ///< the next one can be launched
        in_flight,  ///< its average is being made
        arrived,    ///< its average has ended
        applied,    ///< its outer step is made, and its verdict is not followed yet
        holding     ///< it has ended a full sync, and no other follows until the program has taken that model
    };

    void step(const Facts &facts, const Input &input, Effects &effects);

    Stage stage() const { return stage_; }
    const Plan &plan() const { return plan_; }
    /// The work of the program's next step.
    Work next_work(const Facts &facts) const;
    /// The time for which an announced sync waits for this program.
    double grace_s(const Facts &facts) const;
    /// True if the program has the model of a full sync that serves its present step.
    bool has_present_model(const Facts &facts) const;
    /// True if the base differs from the outer parameters by more than the steps in flight.
    bool is_behind() const { return (behind_ | spoiled_).any(); }
    /// The steps by which this program was ahead of the run at its last sync, because its contribution did not count.
    std::uint64_t uncounted_steps() const { return uncounted_steps_; }
    bool has_sent_all() const { return std::ranges::max(unsent_, {}, &Steps::count).count == 0; }
    /// Returns the attachment of the model that this peer holds.
    const std::string &attachment() const { return full_.attachment; }
    std::uint64_t run_step() const { return run_step_; }
    /// The steps that a run must still send if it resumes from the present state.
    StepsByFragment steps_to_resume() const;

private:
    /// The input for which the schedule works.
    enum class Call : std::uint8_t {
        none,
        merging_step,    ///< Work::merge
        launching_step,  ///< Work::sync, when the stage was idle
        applying_step,   ///< Work::sync otherwise
        evaluating_step,
        evaluation,
        finish,
        launching_wait,
        applying_wait,
        background_sync,  ///< in place of a late program, whose parameters it must not touch
        apply_only
    };
    /// The effect whose answer comes next.
    enum class Awaited : std::uint8_t { nothing, admit, take_steps, launch, apply, verdict, rest, drop, merge, thaw, show_model };

    /// The last fragment sync.
    struct Sync {
        std::size_t fragment = 0;
        Steps sent;
        std::uint64_t last_sent = 0;  ///< the number of the last of these steps
        std::uint64_t step = 0;       ///< of the run, at the launch
        Clock::Time launched_at;
        Verdict verdict;
    };
    /// The full sync that is being made, or that no other sync has followed yet.
    struct FullSync {
        Request request = Request::none;
        std::uint64_t step = 0;        ///< for which it was requested
        std::uint32_t syncs_left = 0;  ///< including the present one
        std::string attachment;
    };
    /// The last model that the program has taken.
    struct Shown {
        std::uint64_t steps_made = 0;
        std::uint64_t serves_until = 0;  ///< a step of the run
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

    // Valid during step().
    Facts facts_;
    Effects *effects_ = nullptr;

    Stage stage_ = Stage::idle;
    Call call_ = Call::none;
    Awaited awaited_ = Awaited::nothing;

    // Equal at all members after the same sync.
    Plan plan_;
    std::uint64_t run_step_ = 0;     ///< the largest step that a member has reported
    std::uint64_t admits_from_ = 0;  ///< the first sync that an admission can precede
    std::uint64_t admitted_at_ = 0;  ///< the step of the last admission
    FullSync full_;

    Sync sync_;
    Clock::Time arrived_at_;
    double average_s_ = 0.0;       ///< of the last sync, at this member
    std::uint64_t last_step_ = 0;  ///< the number of the program's last step in the run
    StepsByFragment unsent_{};     ///< its last steps, which no contribution contains
    Fragments behind_;             ///< its parameters lack outer steps
    Fragments erased_;             ///< it has unsent values of steps that count as sent
    Fragments spoiled_;            ///< its parameters must be reset
    std::array<Staleness, kSyncsPerRound> staleness_{};
    std::uint64_t uncounted_steps_ = 0;
    std::optional<Shown> shown_;
    std::string attachment_;    ///< of its present call
    std::uint32_t vetoes_ = 0;  ///< admissions in a row that it has prevented
};

}  // namespace pccl::train::adaptive
