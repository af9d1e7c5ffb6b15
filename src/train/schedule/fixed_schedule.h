// The schedule of DiLoCo and its family as a pure state machine: a fragment is synced after fixed inner steps (rounds.h).
//
// Its average is applied at once (DiLoCo), some steps later (streaming), or when the next round ends (async, eager and CO2).
//
// Guarantee: the effects depend on the settings and the shared counters only, so all members make the same calls in the same
// order. That includes a member that skips steps because it is late, ends a round early or finishes. It holds no parameter,
// thread or clock; one thread at a time calls it.
#pragma once

#include <deque>
#include <variant>
#include <vector>

#include "train/compute/auto_rule.h"
#include "train/run/clock.h"
#include "train/schedule/admission.h"
#include "train/schedule/rounds.h"

namespace pccl::train::fixed {

/// An average that was launched, and not collected yet.
struct PendingAverage {
    std::size_t fragment = 0;
    /// The inner step at which the average is applied. An average that is applied a whole round late has the step of its launch.
    std::uint64_t apply_at = 0;
    /// Whether it has this program's steps. It is false if the average was launched without the program.
    bool contributed = true;
    /// Whether the average must not be applied, because it has only steps beyond the run's end.
    bool is_dropped = false;
};

// Inputs that begin a call.

struct InnerStep {
    bool ends_round = false;
    /// Whether a round was made in the background after the program's last is_due(), so that it has not prepared its parameters.
    bool is_late = false;
};
/// The program is late, so the peer must make the present round without it.
struct GraceExpired {};
struct Finish {
    bool is_late = false;
    /// Whether the steps that no average contains yet get a last, short round.
    bool has_last_round = true;
};
/// This peer was admitted just before a launch, and takes part in it without a contribution.
struct Enter {};

// Inputs that answer an effect.

struct Done {};
using Admitted = Admission::Outcome;
struct Launched {
    bool contributed = true;
};
struct OthersKnown {
    bool anyone_continues = false;
};
struct EndKnown {
    bool has_ended = false;
};
/// The effect has failed, which ends the call.
struct Failed {};

// Inputs without effects, which can also come during an effect.

/// The earliest pending average has ended. The times are copied from its Average, and are 0 if it has failed.
struct Collected {
    double average_s = 0.0;
    double step_s = 0.0;
    std::uint32_t members = 0;
};
/// The members have synchronized the shared state, at an admission or a repair.
struct Synchronized {
    enum class Role : std::uint8_t { member, repaired, newcomer };
    Role role = Role::member;
    /// Whether the run begins here, because no member was in it before.
    bool begins_run = false;
    /// Whether the state comes from an exact checkpoint that was saved within a round.
    bool resumes_round = false;
};
/// This peer continues the round of its exact checkpoint.
struct Resumed {
    std::uint64_t round_steps = 0;
    std::uint64_t quiet_at = 0;
};
/// The run continues with these averages of an exact checkpoint.
struct Restored {
    std::deque<PendingAverage> pending;
};
/// This peer is out of the run.
struct Left {};
/// Training has ended, and no average is pending. The program gets the outer parameters next.
struct Concluded {};

using Input = std::variant<InnerStep, GraceExpired, Finish, Enter, Done, Admitted, Launched, OthersKnown, EndKnown, Failed,
                           Collected, Synchronized, Resumed, Restored, Left, Concluded>;

// Effects. Each input gives at most one, and the caller must answer it with Done unless the effect names another answer.

/// Admit newcomers, thaw and repair, as far as the members need that at this point. Answer: Admitted.
struct Admit {
    Admission::Point point = Admission::Point::after_launch;
    /// Whether the program continues to train. It is false while the program finishes.
    bool continues = true;
};
/// Collect the earliest pending average, make its outer step, and merge that into the program's parameters.
struct Apply {};
/// Take the pseudo-gradient, apply the last round's average, and give the program the start of its next round.
struct EndDelayedRound {};
/// Start the average of a fragment. Answer: Launched.
struct Launch {
    std::size_t fragment = 0;
    /// The steps that this program has made since its last contribution to the fragment.
    std::uint64_t steps = 0;
    /// Whether this peer has just been admitted, and takes part without a contribution.
    bool enters = false;
    /// Whether this is the last average before the program finishes.
    bool is_very_last = false;
};
/// Ask the master in the background whether newcomers wait.
struct AskAhead {};
/// One of the last rounds begins. Fail if the program has interrupted its call.
struct BeginLastRound {};
/// Learn from the last average whether other members continue. Answer: OthersKnown.
struct AwaitOthers {};
/// Find out whether the run has ended at this step. Answer: EndKnown.
struct AskForEnd {
    enum class Waits : std::uint8_t { not_at_all, for_news, for_average };
    std::uint64_t step = 0;
    Waits waits = Waits::not_at_all;
};

using Effect = std::variant<Admit, Apply, EndDelayedRound, Launch, AskAhead, BeginLastRound, AwaitOthers, AskForEnd>;
using Effects = std::vector<Effect>;

/// Decides at which inner steps the methods with fixed rounds launch and apply averages, and admit newcomers.
class FixedSchedule {
public:
    /// `counters` must outlive this. The schedule moves their inner step, and adapts the length of rounds and the delay in them.
    FixedSchedule(const pcclTrainerConfig_t &config, Counters &counters);

    void step(Clock::Time now, const Input &input, Effects &effects);

    const Rounds &rounds() const { return rounds_; }
    /// Returns the averages that were launched and not collected yet, in the order of their launch.
    const std::deque<PendingAverage> &pending() const { return pending_; }
    /// Returns whether the next step has more work than being counted, whatever the other programs do.
    bool is_next_step_due() const;
    /// Returns whether a step that was due has ended a round. It is false if the step was due for another reason within a round.
    bool is_between_rounds() const;
    double seconds_left_in_round(Clock::Time now) const;
    /// Returns the number of steps that the program has made since its last contribution.
    std::uint64_t round_steps() const { return round_steps_; }
    /// Returns the inner step at which the run began or ended, so that there were no steps to average.
    std::uint64_t quiet_at() const { return quiet_at_; }
    /// Returns whether this peer was admitted within a round, and `step` is a whole number of rounds after that admission.
    bool has_whole_rounds(std::uint64_t step) const {
        return admitted_at_ != 0 && step > admitted_at_ && step % config_.sync_every == admitted_at_;
    }

private:
    enum class Call : std::uint8_t { none, step, background_round, finish, entry };
    /// The effect that is being carried out, in the order of a round.
    enum class Stage : std::uint8_t {
        idle,
        looking_for_newcomers,
        asking_for_end,
        beginning_last_round,
        applying_due,
        asking_ahead,
        making_room,
        admitting_before_launch,
        launching,
        asking_for_end_again,
        applying_at_once,
        awaiting_others,
        admitting_after_launch,
        admitting_within_round
    };

    void on(const InnerStep &in);
    void on(const GraceExpired &in);
    void on(const Finish &in);
    void on(const Enter &in);
    void on(const Done &in);
    void on(const Admitted &in);
    void on(const Launched &in);
    void on(const OthersKnown &in);
    void on(const EndKnown &in);
    void on(const Failed &in);
    void on(const Collected &in);
    void on(const Synchronized &in);
    void on(const Resumed &in);
    void on(const Restored &in);
    void on(const Left &in);
    void on(const Concluded &in);

    void begin_call(Call call);
    void count_to_target();
    void make_extra_syncs();
    void continue_finish();
    void skip_to_end_of_round();
    void apply_due();
    void begin_sync();
    void make_room();
    void launch();
    void end_sync();
    void after_sync();
    void end_call();
    void emit(Stage stage, Effect effect);

    bool looks_for_newcomers_at(std::uint64_t step) const;
    bool has_extra_syncs_at(std::uint64_t step) const;
    bool is_applied_by(std::uint64_t step) const;
    bool choose_fragment();

    const pcclTrainerConfig_t config_;
    const MethodTraits &method_;
    const AutoRule auto_rule_;
    const std::size_t fragments_;
    /// Whether the averages of all fragments use one buffer.
    const bool shares_memory_;
    Counters &counters_;
    Rounds rounds_;

    // These two fields are valid only during step().
    Clock::Time now_;
    Effects *effects_ = nullptr;

    // These fields describe the present call.
    Call call_ = Call::none;
    Stage stage_ = Stage::idle;
    /// The inner step to which the call advances the counter.
    std::uint64_t target_ = 0;
    /// The fragment that the call syncs.
    std::size_t fragment_ = 0;
    /// The syncs that must still precede an admission within the round, including the present one.
    std::size_t extra_syncs_ = 0;
    /// The inner step at which the program finishes.
    std::uint64_t final_step_ = 0;
    /// The averages that the last rounds must still launch before the program finishes.
    std::size_t last_launches_ = 0;

    std::deque<PendingAverage> pending_;
    Clock::Time round_start_;
    std::uint64_t round_steps_ = 0;
    std::uint64_t quiet_at_ = 0;
    /// The steps that this program has made, without those that it has skipped.
    std::uint64_t steps_made_ = 0;
    /// For each fragment, the value of `steps_made_` at the last contribution to it.
    std::vector<std::uint64_t> contributed_at_;
    /// The step at which this peer was admitted, if that was within the first round. It is 0 otherwise.
    std::uint64_t admitted_at_ = 0;
};

}  // namespace pccl::train::fixed
