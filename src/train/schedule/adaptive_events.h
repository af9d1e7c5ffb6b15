// The inputs and the effects of an AdaptiveSchedule.
//
// The caller must carry out effects in order. An effect that names an answer is the last of its list, and that answer must be the
// next input. Only AverageArrived, Synchronized, Thawed and Failed can come before it.
#pragma once

#include <array>
#include <bitset>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "train/run/clock.h"
#include "train/schedule/admission.h"
#include "train/schedule/planner.h"
#include "train/schedule/staleness.h"

namespace pccl::train::adaptive {

using Fragments = std::bitset<kSyncsPerRound>;

/// Why a program requests a full sync. The members follow the largest request.
enum class Request : std::uint8_t { none, evaluation, end };
constexpr std::uint64_t kAnyStep = INT64_MAX - 1;

/// The most that a step does. The processes of an island all do the smallest of their answers.
enum class Work : std::uint8_t {
    count,  ///< it must not touch the parameters
    merge,  ///< it gives the parameters the outer steps that they lack, and skips to the run's step
    sync    ///< it can also apply an average, and launch the next one
};

/// A program's steps in one fragment. Exact checkpoints have these bytes.
struct Steps {
    std::uint64_t count = 0;
    double weight = 0.0;
};
using StepsByFragment = std::array<Steps, kSyncsPerRound>;

/// The decisions that an average gives all members.
struct Verdict {
    Plan plan{};
    Request request = Request::none;
    std::uint64_t request_step = kAnyStep;  ///< the smallest inner step of a program that has requested
    std::string attachment{};               ///< of one such program
};

/// The caller's observations at the moment of an input.
struct Facts {
    Clock::Time now{};
    std::uint64_t step = 0;                  ///< of the run, at this program
    std::uint64_t steps_made = 0;            ///< by this program, without those that it has skipped
    std::uint64_t run_steps = 0;             ///< the run's length; 0: not known
    std::size_t fragments = kSyncsPerRound;  ///< a model of few elements has fewer
    double step_s = 0.0;                     ///< the time of this program's steps
    Clock::Time next_step_at{}, announced_at{};
    bool is_called = false;  ///< another member has announced the next sync
    bool must_leave = false;
    bool is_urged = false;          ///< newcomers are ready, or an operator waits, so the next sync must not wait for the plan
    std::uint64_t holds_until = 0;  ///< a lone member launches no sync before this step, so that newcomers find one state
};

// Inputs: calls of the program.

/// The program has made a step, which the facts include.
struct InnerStep {
    Work work = Work::count;
    double weight = 1.0;
    bool evaluates = false;  ///< it needs the run's model after this step
};
/// The program needs the run's model without a step.
struct Evaluate {
    std::string attachment;
};
/// The program cannot make a step yet. The call completes the present sync; if there is none, it `launches` one.
struct Await {
    bool launches = true;
};
/// The program needs the final model.
struct Finish {};
/// The program is about to leave, and has announced the sync in flight. Its average is applied, and no other follows.
struct Drain {};

// Inputs: events.

struct AverageArrived {};
/// Another member has announced a sync, and the program has made no step within grace_s().
struct GraceExpired {};
/// Comes repeatedly between the program's calls.
struct Tick {
    bool may_apply = false;  ///< the outer step takes long enough to be worth making in the background
};
/// The members have agreed on the state.
struct Synchronized {
    Plan plan;
    std::uint64_t step = 0;
    bool is_replaced = false;                ///< this peer has joined, or its outer state was repaired
    std::optional<StepsByFragment> resumed;  ///< the unsent steps of an exact checkpoint
};
/// Parameters have thawed, which moves elements between the fragments.
struct Thawed {};
/// Other members will make the program's unsent steps again.
struct Forfeit {};
/// A lone member has given the outer parameters its unsent steps, without a sync.
struct Kept {};
/// The peer has copied the model that it holds, or its program does not need that one.
struct SetAside {};
/// The parameters and the base have become such a copy.
struct TakenLate {};
/// An effect has failed, which ends the call.
struct Failed {};
/// This peer is out of the run, or has ended its training.
struct Left {};

// Inputs: answers.

struct Applied {
    enum class Own : std::uint8_t {
        counted,
        left_out,  ///< the contribution was not finite, or no outer step was made
        outlier    ///< it was clipped, and the steps that followed it are of no use either
    };
    Verdict verdict;
    Own own = Own::counted;
    double average_s = 0.0;
    bool has_erased = false;  ///< rounding has erased small steps, which are unsent again
    /// The work that was withdrawn because the program's device was late: earlier merges, or this sync's TakeSteps too.
    enum class Undone : std::uint8_t { nothing, merges, steps } undone = Undone::nothing;
    double weight = 0.0;  ///< the sum over all contributions; 0 if no outer step was made
};
struct VerdictAgreed {
    std::uint64_t run_step = 0;
    Request request = Request::none;
    std::uint64_t request_step = kAnyStep;
    bool has_all_steps = false;  ///< no member has unsent steps, so this sync completes the full sync of `request`
};
struct Agreed {
    bool value = false;
};
/// Answers an effect that reads the program's parameters.
struct Done {
    Fragments reset{};  ///< these have no unsent steps any more: they had none, or a value was not finite
};
using Admitted = Admission::Outcome;
struct Launched {
    Clock::Time at;
};

using Input =
    std::variant<InnerStep, Evaluate, Finish, Drain, AverageArrived, GraceExpired, Tick, Synchronized, Thawed, Failed, Left,
                 Applied, VerdictAgreed, Agreed, Done, Admitted, Launched, Await, Forfeit, Kept, SetAside, TakenLate>;

// Effects with an answer.

/// Admit newcomers, thaw and repair, if the members need that. Answer: Admitted.
struct Admit {
    std::uint64_t step = 0;
    bool ends = false;    ///< the program is ending, so newcomers must wait
    bool yields = false;  ///< this peer must leave the run rather than veto again
};
/// Set the pseudo-gradient to base - parameters, and then the base to the parameters. Answer: Done.
struct TakeSteps {
    std::size_t fragment = 0;
};
/// Start the average. Answer: Launched.
struct Launch {
    std::size_t fragment = 0;
    Steps steps;
    std::uint64_t step = 0;  ///< the largest that this peer knows
    Request request = Request::none;
    std::uint64_t request_step = kAnyStep;
    std::string attachment;
    bool ends = false;             ///< this program has requested the end itself
    std::uint64_t whole_step = 0;  ///< no step up to this one of Facts::steps_made stays unsent in any fragment
    Lag lag{};                     ///< of `steps`
    bool by_program = false;       ///< false: the peer makes this sync in place of its late program
};
/// Wait for the average, and make its outer step. The program's parameters stay. Answer: Applied.
struct Apply {};
/// Combine the verdicts of an island's processes, which differ if another island was lost. Answer: VerdictAgreed.
struct AgreeOnVerdict {
    VerdictAgreed own;
    bool is_within_full_sync = false;  ///< its `request_step` is known already
};
/// Answer: Agreed, which is true if any process of the island has `value`.
struct Agree {
    enum class Question : std::uint8_t { rests, drops_model };
    Question question = Question::rests;
    bool value = false;
};
/// Move parameters and base of the fragments `behind` by outer - base. Answer: Done.
struct Merge {
    Fragments behind;
};
/// Thaw the parameters that a member has begun to train, if there are any. Answer: Done.
struct Thaw {};
/// Give the program the outer parameters. In the fragments `unsent`, move the base equally far. Answer: Done.
struct ShowModel {
    Fragments unsent;
    std::string attachment;
};

// Effects without an answer.

/// Set parameters and base to the outer parameters.
struct Reset {
    Fragments fragments;
};
struct SkipTo {
    std::uint64_t step = 0;
};
/// Call the other members to this sync.
struct Announce {
    std::uint64_t sync = 0;
};
/// Ask the master in the background whether newcomers wait.
struct AskAhead {};
/// Fail if the program has interrupted its call.
struct CheckInterrupt {};
struct ReportPlan {};
/// At least one fragment of the model lacks these steps, or may lack them. The numbers are those of Facts::steps_made.
struct ReportLoss {
    enum class Cause : std::uint8_t { left_out, reset, left };
    std::uint64_t first = 0, last = 0;
    Cause cause = Cause::left;
};
enum class Warning : std::uint8_t { steps_after_end, missed_evaluation };

using Effect = std::variant<Admit, TakeSteps, Launch, Apply, AgreeOnVerdict, Agree, Merge, Thaw, ShowModel, Reset, SkipTo,
                            Announce, AskAhead, CheckInterrupt, ReportPlan, ReportLoss, Warning>;
using Effects = std::vector<Effect>;

}  // namespace pccl::train::adaptive
