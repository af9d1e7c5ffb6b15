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
/// The `request_step` that names no particular step. It is larger than any real step.
constexpr std::uint64_t kAnyStep = INT64_MAX - 1;

/// The most work that the trainer does in one inner step. The processes of an island all do the smallest of their values.
enum class Work : std::uint8_t {
    /// The step is only counted, and must not touch the parameters.
    count,
    /// The step gives the parameters the outer steps that they lack, and skips to the run's step.
    merge,
    /// The step can also apply an average, and launch the next one.
    sync
};

/// The number and the total weight of a program's inner steps in one fragment. Exact checkpoints store this struct's bytes.
struct Steps {
    std::uint64_t count = 0;
    double weight = 0.0;
};
using StepsByFragment = std::array<Steps, kSyncsPerRound>;

/// The decisions that all members derive from one average: the next plan, and whether a full sync follows.
struct Verdict {
    Plan plan{};
    Request request = Request::none;
    /// The smallest inner step among the programs that have requested a full sync.
    std::uint64_t request_step = kAnyStep;
    /// The attachment (opaque bytes, such as a model's buffers) of one program that has requested a full sync.
    std::string attachment{};
};

/// The caller's observations at the moment of an input.
struct Facts {
    Clock::Time now{};
    /// The step of the run at which this program is.
    std::uint64_t step = 0;
    /// The steps that this program has made, without those that it has skipped.
    std::uint64_t steps_made = 0;
    /// The length of the run in steps, or 0 if it is not known.
    std::uint64_t run_steps = 0;
    /// The number of fragments. A model with few elements has fewer than usual.
    std::size_t fragments = kSyncsPerRound;
    /// The time of one step of this program.
    double step_s = 0.0;
    /// The time at which the program's next step is expected.
    Clock::Time next_step_at{};
    /// The time at which this peer last announced a sync.
    Clock::Time announced_at{};
    /// Whether another member has announced the next sync.
    bool is_called = false;
    bool must_leave = false;
    /// Whether the next sync must not wait for its planned step, for example because newcomers are ready or an operator waits.
    bool is_urged = false;
    /// A lone member launches no sync before this step, so that the state does not change while newcomers fetch it.
    std::uint64_t holds_until = 0;
};

// Inputs: calls of the program.

/// The program has made a step, which the facts include.
struct InnerStep {
    Work work = Work::count;
    double weight = 1.0;
    /// Whether the program needs the run's model after this step.
    bool evaluates = false;
};
/// The program needs the run's model without a step.
struct Evaluate {
    std::string attachment;
};
/// The program cannot make a step yet. The call completes the present sync. If there is none and `launches` is set, it launches
/// one.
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
/// A timer event that comes repeatedly between the program's calls.
struct Tick {
    /// Whether the outer step takes long enough to be worth making in the background.
    bool may_apply = false;
};
/// The members have synchronized the shared state, at an admission or a repair.
struct Synchronized {
    Plan plan;
    std::uint64_t step = 0;
    /// Whether this peer's outer state was replaced, because it has joined or was repaired.
    bool is_replaced = false;
    /// The unsent steps of the exact checkpoint from which this peer resumes, if there is one.
    std::optional<StepsByFragment> resumed;
};
/// Parameters have thawed, which moves elements between the fragments.
struct Thawed {};
/// The program's unsent steps are given up, because it hangs. Other members will train on their samples again.
struct Forfeit {};
/// A lone member has added its unsent steps to the outer parameters, without a sync.
struct Kept {};
/// The peer no longer holds the model of a full sync for its program: it has copied that model, or the program does not need it.
struct SetAside {};
/// The parameters and the base have been set to the copy of an earlier model that the peer had set aside.
struct TakenLate {};
/// An effect has failed, which ends the call.
struct Failed {};
/// This peer is out of the run, or has ended its training.
struct Left {};

// Inputs: answers.

/// Answers Apply with the result of the average and of its outer step.
struct Applied {
    /// What became of this peer's contribution.
    enum class Own : std::uint8_t {
        counted,
        /// The contribution was not finite, or no outer step was made.
        left_out,
        /// The contribution was clipped, and the steps that followed it are of no use either.
        outlier
    };
    Verdict verdict;
    Own own = Own::counted;
    double average_s = 0.0;
    /// Whether quantization has erased small steps of this peer, which are now unsent again.
    bool has_erased = false;
    /// Whether the program's GPU was too late for the average, so that the steps of the launch are still unsent.
    bool was_late = false;
    /// The sum of the weights of all contributions, or 0 if no outer step was made.
    double weight = 0.0;
};
struct VerdictAgreed {
    std::uint64_t run_step = 0;
    Request request = Request::none;
    std::uint64_t request_step = kAnyStep;
    /// Whether no member has unsent steps, so that this sync completes the full sync of `request`.
    bool has_all_steps = false;
};
struct Agreed {
    bool value = false;
};
/// Answers an effect that reads the program's parameters.
struct Done {
    /// The fragments that have no unsent steps any more, because they had none or because a value was not finite.
    Fragments reset{};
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
    /// Whether the program is ending, so that newcomers must wait.
    bool ends = false;
    /// Whether this peer must leave the run instead of vetoing another admission because its program is late.
    bool yields = false;
};
/// Set the pseudo-gradient to base - parameters, and then the base to the parameters. Answer: Done.
struct TakeSteps {
    std::size_t fragment = 0;
};
/// Start the average of a fragment. Answer: Launched.
struct Launch {
    std::size_t fragment = 0;
    Steps steps;
    /// The largest step of the run that this peer knows.
    std::uint64_t step = 0;
    Request request = Request::none;
    std::uint64_t request_step = kAnyStep;
    std::string attachment;
    /// Whether this peer's own program has requested the end of the run.
    bool ends = false;
    /// After this launch, no step up to this one is unsent in any fragment. It counts like Facts::steps_made.
    std::uint64_t whole_step = 0;
    /// The staleness of `steps`.
    Lag lag{};
    /// Whether the program launches this sync. It is false if the peer does so in the background for its late program.
    bool by_program = false;
};
/// Wait for the average, and make its outer step. The program's parameters stay. Answer: Applied.
struct Apply {};
/// Combine the verdicts of an island's processes, which differ if another island was lost. Answer: VerdictAgreed.
struct AgreeOnVerdict {
    VerdictAgreed own;
    /// Whether a full sync has begun already, so that its `request_step` is known.
    bool is_within_full_sync = false;
};
/// Combine a yes-or-no decision among an island's processes. Answer: Agreed, which is true if any of them has set `value`.
struct Agree {
    /// `rests` asks whether the call ends without launching the next sync. `drops_model` asks whether the peer stops holding a
    /// model for its late program.
    enum class Question : std::uint8_t { rests, drops_model };
    Question question = Question::rests;
    bool value = false;
};
/// In the fragments `behind`, add (outer parameters - base) to the program's parameters and to the base. Answer: Done.
struct Merge {
    Fragments behind;
};
/// Thaw the parameters that a member has begun to train, if there are any. Answer: Done.
struct Thaw {};
/// Set the program's parameters to the outer parameters. In the fragments `unsent`, move the base equally far. Answer: Done.
struct ShowModel {
    Fragments unsent;
    std::string attachment;
};

// Effects without an answer.

/// Set parameters and base to the outer parameters.
struct Reset {
    Fragments fragments;
};
/// Advance the program's step counter to this step of the run.
struct SkipTo {
    std::uint64_t step = 0;
};
/// Ask the other members to take part in the sync with this number.
struct Announce {
    std::uint64_t sync = 0;
};
/// Ask the master in the background whether newcomers wait.
struct AskAhead {};
/// Fail if the program has interrupted its call.
struct CheckInterrupt {};
struct ReportPlan {};
/// Report that at least one fragment of the model lacks, or may lack, the steps `first` to `last`. They count like
/// Facts::steps_made.
struct ReportLoss {
    enum class Cause : std::uint8_t { left_out, reset, left };
    std::uint64_t first = 0;
    std::uint64_t last = 0;
    Cause cause = Cause::left;
};
enum class Warning : std::uint8_t { steps_after_end, missed_evaluation };

using Effect = std::variant<Admit, TakeSteps, Launch, Apply, AgreeOnVerdict, Agree, Merge, Thaw, ShowModel, Reset, SkipTo,
                            Announce, AskAhead, CheckInterrupt, ReportPlan, ReportLoss, Warning>;
using Effects = std::vector<Effect>;

}  // namespace pccl::train::adaptive
