// The way of an inner step through AutoDiLoCo.
//
// The model has four fragments. A peer keeps three values of each element: the program's *parameters*, the *outer* parameters,
// which are equal at all members, and a *base*. Invariant: parameters = base + the program's unsent steps.
//
//  1. Count.   The step has changed the parameters. It is now unsent in every fragment.
//  2. Launch.  A *sync* averages the next fragment. It is due at the planned step, or when another member calls this peer to it.
//              The fragment's unsent steps become the contribution, with their number as its weight, and the base moves up to
//              the parameters. The program continues meanwhile.
//  3. Apply.   The average arrives, and an outer step moves the outer parameters by it. That fragment of the model now has the
//              step. The average also brings a *verdict*: the next plan, the run's step, and requests for a full sync.
//  4. Merge.   At the program's next step, the base becomes the outer parameters, and the parameters move equally far. A slow
//              program skips to the run's step.
//
// So a step is whole in the model after four syncs. If the program is late for a sync, the peer makes it in the background and
// contributes nothing; the steps stay unsent until that fragment's next sync, and count less there (staleness.h).
//
// A program that evaluates or finishes requests a *full sync*: four syncs in a row, after which each peer holds that model until
// its program has taken it. A step is lost in three ways only, which the last part of this file reports.
//
// The effects Agree and AgreeOnVerdict ask the other processes of an island. A single process gets its own values back.
#include "train/schedule/adaptive_schedule.h"

#include <algorithm>
#include <span>
#include <utility>

#include "base/assert.h"

namespace pccl::train::adaptive {
namespace {

/// After this time, a late program no longer keeps newcomers waiting, or a model held.
constexpr std::chrono::seconds kLongAbsence{60};

}  // namespace

// ---- 1. Count

/// A program waits for the average in flight only when it is so far ahead that a fault would lose many steps.
Work AdaptiveSchedule::next_work(const Facts &facts) const {
    const std::uint64_t next = facts.step + 1;
    const bool syncs = stage_ == Stage::in_flight ? next >= sync_.step + plan_.most_steps_ahead()
                                                  : stage_ != Stage::idle || is_sync_due(facts, next);
    if (syncs) return Work::sync;
    return is_behind() || run_step_ > next ? Work::merge : Work::count;
}

void AdaptiveSchedule::on(const InnerStep &in) {
    PCCL_ASSERT(call_ == Call::none);
    last_step_ = facts_.steps_made;
    for (std::size_t i = 0; i < facts_.fragments; ++i)
        staleness_.at(i).step(unsent_.at(i).count);
    for (Steps &unsent : std::span(unsent_).first(facts_.fragments))
        unsent = {unsent.count + 1, unsent.weight + in.weight};
    if (in.evaluates) {
        begin_call(Call::evaluating_step);
        continue_call();
    } else if (in.work == Work::sync) {
        begin_call(stage_ == Stage::idle ? Call::launching_step : Call::applying_step);
        complete_sync();
    } else if (in.work == Work::merge) {
        begin_call(Call::merging_step);
        merge();
    } else if (facts_.step == plan_.next_sync_at && has_final_model(facts_)) {
        emit(Warning::steps_after_end);
    }
}

// ---- 2. Launch

bool AdaptiveSchedule::is_sync_due(const Facts &facts, std::uint64_t step) const {
    if (facts.is_called || (facts.is_urged && !has_final_model(facts))) return true;
    const double gap_s = plan_.gap_after_s(average_s_);
    if (step < facts.holds_until || (gap_s > 0.0 && seconds_of(facts.now - arrived_at_) < gap_s)) return false;
    if (step >= plan_.next_sync_at && !has_final_model(facts)) return true;
    // A slow program contributes at its last step before the sync, so that the average need not wait for its next one.
    // It does not while newcomers fetch the state, which needs the time between the averages.
    if (plan_.step_s == 0.0 || plan_.served_steps != 0 || full_.request == Request::end || !is_slow(facts)) return false;
    return seconds_of(facts.now - arrived_at_) + plan_.average_s + facts.step_s > interval_s() + 0.5 * plan_.step_s;
}

/// No average is in flight now, so the members can admit newcomers first.
void AdaptiveSchedule::begin_sync() {
    PCCL_ASSERT(stage_ == Stage::idle && full_.syncs_left == 0);
    full_.request = Request::none;
    if (plan_.syncs < admits_from_) return take_steps();
    ask(Admit{.step = uncounted_steps_ != 0 ? run_step_ : std::max(facts_.step, run_step_),
              .ends = call_ == Call::finish,
              .yields = vetoes_ >= Admission::kMostSkipped && facts_.now - facts_.next_step_at > kLongAbsence},
        Awaited::admit);
}

void AdaptiveSchedule::on(const Admitted &in) {
    using Decision = Admission::Decision;
    answered(Awaited::admit);
    const bool is_pending = in.decision == Decision::vetoed || in.decision == Decision::postponed;
    vetoes_ = is_pending ? vetoes_ + (in.was_late ? 1 : 0) : 0;
    if (in.decision == Decision::vetoed) admits_from_ = plan_.syncs + kSyncsPerRound - 1;  // each vote blocks the programs
    if (in.decision == Decision::regroup) run_step_ = in.step;
    if (in.is_synchronized) admitted_at_ = in.step;  // including if only another group of the island has synchronized
    // Newcomers begin without a launch, so the members do too.
    in.is_synchronized ? continue_call() : take_steps();
}

void AdaptiveSchedule::take_steps() {
    if (full_.syncs_left == 0 && (facts_.step >= plan_.next_sync_at || facts_.is_urged) && !facts_.is_called)
        emit(Announce{plan_.syncs});
    sync_.fragment = plan_.syncs % facts_.fragments;
    if (call_ == Call::background_sync) return launch();
    if (erased_[sync_.fragment] && unsent_.at(sync_.fragment).count == 0) return launch();  // they would get the weight 0
    PCCL_ASSERT(!is_behind());
    ask(TakeSteps{sync_.fragment}, Awaited::take_steps);
}

void AdaptiveSchedule::launch() {
    ++plan_.syncs;
    sync_.sent = call_ == Call::background_sync ? Steps{} : unsent_.at(sync_.fragment);
    sync_.last_sent = last_step_;
    sync_.step = std::max(facts_.step, run_step_);
    StepsByFragment staying = unsent_;
    staying.at(sync_.fragment).count -= sync_.sent.count;
    const std::uint64_t unsent = std::ranges::max(std::span(staying).first(facts_.fragments), {}, &Steps::count).count;
    ask(Launch{.fragment = sync_.fragment,
               .steps = sync_.sent,
               .step = sync_.step,
               .request = std::max(own_request(), full_.request),
               .request_step = own_request() != Request::none ? facts_.step : kAnyStep,
               .attachment = full_.request == Request::none ? attachment_ : "",
               .ends = call_ == Call::finish,
               .whole_step = last_step_ - std::min(last_step_, unsent),
               .lag = staleness_.at(sync_.fragment).lag(sync_.sent.count),
               .by_program = call_ != Call::background_sync},
        Awaited::launch);
}

void AdaptiveSchedule::on(const Launched &in) {
    answered(Awaited::launch);
    move_to(Stage::in_flight);
    sync_.launched_at = in.at;
    if (call_ != Call::background_sync) unsent_.at(sync_.fragment) = {};
    if (full_.syncs_left != 0) return complete_sync();
    // Before a gap, that answer would miss the newcomers that get ready in it.
    if (plan_.served_steps == 0 && plan_.syncs >= plan_.whole_from) emit(AskAhead{});
    continue_call();
}

// ---- 3. Apply

void AdaptiveSchedule::on(const AverageArrived &) { move_to(Stage::arrived); }

/// Brings the present sync to its end from any stage, and continues with after_sync().
void AdaptiveSchedule::complete_sync() {
    if (stage_ == Stage::in_flight) emit(Announce{plan_.syncs - 1});  // the others may not have begun it
    if (is_averaging()) return ask(Apply{}, Awaited::apply);
    if (stage_ != Stage::applied) return after_sync();
    const Verdict &verdict = sync_.verdict;
    ask(AgreeOnVerdict{{std::max(run_step_, verdict.plan.step), verdict.request, verdict.request_step}, full_.syncs_left != 0},
        Awaited::verdict);
}

void AdaptiveSchedule::on(const Applied &in) {
    answered(Awaited::apply);
    move_to(Stage::applied);
    sync_.verdict = in.verdict;
    arrived_at_ = sync_.launched_at + duration_of(in.average_s);
    average_s_ = in.average_s;
    behind_.set(sync_.fragment);
    if (Steps &unsent = unsent_.at(sync_.fragment); in.was_late) {
        unsent = {unsent.count + sync_.sent.count, unsent.weight + sync_.sent.weight};
        sync_.sent = {};
    }
    if (sync_.sent.count == 0 && in.weight > 0.0)
        staleness_.at(sync_.fragment).overtake(unsent_.at(sync_.fragment).count, in.weight);
    if (sync_.sent.count != 0) erased_[sync_.fragment] = in.has_erased;
    if (in.own == Applied::Own::outlier) spoiled_.set(sync_.fragment);
    if (in.own != Applied::Own::counted) report_loss(sync_.sent.count, sync_.last_sent, ReportLoss::Cause::left_out);
    call_ == Call::apply_only ? end_call() : complete_sync();
}

/// The sync that carries a request is the first of the full sync.
void AdaptiveSchedule::on(const VerdictAgreed &in) {
    answered(Awaited::verdict);
    plan_ = sync_.verdict.plan;
    run_step_ = in.run_step;
    uncounted_steps_ = sync_.step - std::min(sync_.step, run_step_);
    emit(ReportPlan{});
    if (in.has_all_steps || (full_.syncs_left == 0 && in.request != Request::none))
        full_ = {in.request, in.request_step, in.has_all_steps ? 1 : kSyncsPerRound, std::move(sync_.verdict.attachment)};
    full_.request = in.request;  // an end can overtake an evaluation
    const bool is_complete = full_.syncs_left != 0 && --full_.syncs_left == 0;
    // Programs that count their own steps come to their ends a little later, and must find the final model there.
    if (is_complete && full_.request == Request::end) plan_.next_sync_at = plan_.step + kSyncsPerRound * (plan_.interval + 1);
    move_to(is_complete ? Stage::holding : Stage::idle);
    after_sync();
}

void AdaptiveSchedule::after_sync() {
    if (call_ != Call::background_sync) return merge();
    if (stage_ == Stage::holding) return end_call();
    full_.syncs_left != 0 ? take_steps() : begin_sync();
}

// ---- 4. Merge

void AdaptiveSchedule::merge() {
    PCCL_ASSERT(call_ != Call::background_sync);
    reset_spoiled();
    ask(Merge{behind_}, Awaited::merge);
}

void AdaptiveSchedule::after_merge() {
    behind_.reset();
    std::ranges::for_each(staleness_, &Staleness::merge);
    if (stage_ == Stage::holding) return ask(Thaw{}, Awaited::thaw);
    if (full_.syncs_left != 0) return take_steps();
    if (call_ == Call::merging_step || call_ == Call::applying_wait) return end_call();
    if (call_ != Call::applying_step) return begin_sync();
    // The step that has applied an average launches the next one only if that is due already.
    ask(Agree{Agree::Question::rests, !is_sync_due(facts_, facts_.step) || facts_.must_leave}, Awaited::rest);
}

/// A program that has just taken the model of an evaluation skips only to the step of that evaluation, so that it evaluates too.
/// None skips the step of an admission either: the newcomers move the run on, although an evaluation can follow that step.
void AdaptiveSchedule::skip_steps() {
    const bool evaluates = shown_ && shown_->steps_made == facts_.steps_made && full_.request == Request::evaluation;
    std::uint64_t last = run_step_;
    if (evaluates)
        last = full_.step;
    else if (facts_.step <= admitted_at_ && full_.request != Request::end)
        last = admitted_at_;
    const std::uint64_t step = std::max(facts_.step, std::min(last, run_step_));
    if (step != facts_.step) emit(SkipTo{step});
    if (step == plan_.next_sync_at && has_final_model(facts_)) emit(Warning::steps_after_end);
}

// ---- Full syncs

void AdaptiveSchedule::on(const Evaluate &in) {
    begin_call(Call::evaluation);
    attachment_ = in.attachment;
    continue_call();
}

void AdaptiveSchedule::on(const Await &in) {
    begin_call(stage_ == Stage::idle && in.launches ? Call::launching_wait : Call::applying_wait);
    shown_.reset();
    complete_sync();
}

/// The other members may have ended with the last full sync, and a further one would give this peer a model of its own.
void AdaptiveSchedule::on(const Finish &) {
    begin_call(Call::finish);
    const bool is_last = full_.request == Request::end || (full_.request == Request::evaluation && has_present_model(facts_));
    stage_ == Stage::idle &&is_last ? end_call() : continue_call();
}

/// A call with a request makes syncs until the program has a model. Any other call ends with its launch.
void AdaptiveSchedule::continue_call() {
    if (own_request() == Request::none) return end_call();
    emit(CheckInterrupt{});
    complete_sync();
}

/// The parameters become the outer ones. Steps that the full sync has missed stay unsent, and the next merge brings them back.
void AdaptiveSchedule::show_model() {
    move_to(Stage::idle);
    ask(ShowModel{with_unsent_steps(), std::exchange(full_.attachment, {})}, Awaited::show_model);
}

/// A full sync that another member has requested serves this program too, unless it was for an earlier step.
void AdaptiveSchedule::after_model() {
    behind_ = with_unsent_steps() & all_fragments();
    shown_ = {facts_.steps_made, full_.request == Request::end ? kAnyStep : full_.step};
    own_request() == Request::none || has_present_model(facts_) ? end_call() : merge();
}

void AdaptiveSchedule::on(const SetAside &) { move_to(Stage::idle); }

void AdaptiveSchedule::on(const TakenLate &) {
    drop_unsent(all_fragments(), ReportLoss::Cause::reset);
    behind_ = all_fragments();
    shown_ = {facts_.steps_made, kAnyStep};
}

bool AdaptiveSchedule::has_present_model(const Facts &facts) const {
    return shown_ && shown_->steps_made == facts.steps_made && shown_->serves_until >= facts.step;
}

bool AdaptiveSchedule::has_final_model(const Facts &facts) const {
    return full_.request == Request::end && facts.run_steps != 0 && run_step_ >= facts.run_steps;
}

Request AdaptiveSchedule::own_request() const {
    if (call_ == Call::finish) return Request::end;
    return call_ == Call::evaluation || call_ == Call::evaluating_step ? Request::evaluation : Request::none;
}

// ---- Between the program's calls

/// After two vetoes, an admission waits for a whole slow step.
double AdaptiveSchedule::grace_s(const Facts &facts) const {
    if (plan_.step_s == 0.0) return 1.0;
    if (vetoes_ >= 2) return kJitterS + 1.5 * std::max(plan_.step_s, facts.step_s);
    return kJitterS + (is_slow(facts) ? 0.5 : 1.5) * plan_.step_s;
}

/// While this peer holds a model, the others' next average waits. A program that hangs must not stop them for ever.
void AdaptiveSchedule::on(const GraceExpired &) {
    begin_call(Call::background_sync);
    if (stage_ != Stage::holding) return complete_sync();
    ask(Agree{Agree::Question::drops_model, facts_.now - facts_.next_step_at > kLongAbsence}, Awaited::drop);
}

void AdaptiveSchedule::on(const Tick &in) {
    PCCL_ASSERT(call_ == Call::none);
    if (stage_ == Stage::arrived && in.may_apply) {
        begin_call(Call::apply_only);
        return complete_sync();
    }
    // This peer was early, or the member that began the sync was lost.
    const double silent_s = seconds_of(facts_.now - std::max(sync_.launched_at, facts_.announced_at));
    if (stage_ == Stage::in_flight && silent_s > 1.0 + 2.0 * interval_s() + 2.0 * plan_.average_s)
        emit(Announce{plan_.syncs - 1});
}

// ---- Joining and resuming

void AdaptiveSchedule::on(const Synchronized &in) {
    PCCL_ASSERT(stage_ == Stage::idle && (call_ == Call::none || awaited_ == Awaited::admit));
    plan_ = in.plan;
    plan_.step = run_step_ = admitted_at_ = in.step;
    plan_.next_sync_at = in.step + 1;
    plan_.members = admits_from_ = 0;
    arrived_at_ = facts_.now;
    if (!in.is_replaced) return;
    spoiled_ = all_fragments();
    if (call_ != Call::background_sync) reset_spoiled();
    if (!in.resumed) return;
    unsent_ = *in.resumed;
    behind_ = all_fragments();
}

/// Each fragment can now have unsent steps of any other. With a smaller count they could get the weight 0, or be overwritten.
void AdaptiveSchedule::on(const Thawed &) {
    PCCL_ASSERT(!is_averaging());
    unsent_.fill(std::ranges::max(unsent_, {}, &Steps::count));
    if (behind_.any()) behind_ = all_fragments();
    if (spoiled_.any()) spoiled_ = all_fragments();
    if (erased_.any()) erased_ = all_fragments();
}

/// A checkpoint does not wait for the average in flight. Unless the parameters are behind, they differ from the outer ones by the
/// unsent steps and those in flight, so a resumed run sends both.
StepsByFragment AdaptiveSchedule::steps_to_resume() const {
    StepsByFragment steps = unsent_;
    Steps &again = steps.at(sync_.fragment);
    if (is_averaging() && !is_behind()) again = {again.count + sync_.sent.count, again.weight + sync_.sent.weight};
    return steps;
}

// ---- Lost steps
//
// left_out: an average has left the contribution out or clipped it; see on(Applied).
// reset:    the parameters were replaced: after an outlier, after a value that is not finite, or in a repair of the outer state.
// left:     the peer has left or finished before it sent them.

void AdaptiveSchedule::reset_spoiled() {
    if (spoiled_.none()) return;
    emit(Reset{spoiled_});
    drop_unsent(spoiled_, ReportLoss::Cause::reset);
}

void AdaptiveSchedule::on(const Forfeit &) { spoiled_ = all_fragments(); }

/// One step stays unsent, because the program can be in the middle of it.
void AdaptiveSchedule::on(const Kept &) {
    staleness_ = {};
    for (Steps &unsent : unsent_) {
        if (unsent.count != 0) unsent = {1, unsent.weight / static_cast<double>(unsent.count)};
    }
}

void AdaptiveSchedule::on(const Drain &) {
    if (!is_averaging()) return;
    begin_call(Call::apply_only);
    ask(Apply{}, Awaited::apply);
}

/// A program can also make steps while its peer is out of the run.
void AdaptiveSchedule::on(const Left &) {
    PCCL_ASSERT(call_ == Call::none);
    if (is_averaging()) report_loss(sync_.sent.count, sync_.last_sent, ReportLoss::Cause::left);
    drop_unsent(all_fragments(), ReportLoss::Cause::left);
    const std::uint64_t made = facts_.steps_made;
    report_loss(made - last_step_, made, ReportLoss::Cause::left);
    *this = {};
    last_step_ = made;
}

void AdaptiveSchedule::drop_unsent(Fragments fragments, ReportLoss::Cause cause) {
    std::uint64_t most = 0;
    for (std::size_t i = 0; i < facts_.fragments; ++i) {
        if (fragments[i]) most = std::max(most, std::exchange(unsent_.at(i), {}).count);
    }
    behind_ &= ~fragments;
    spoiled_ &= ~fragments;
    erased_ &= ~fragments;
    report_loss(most, last_step_, cause);
}

/// Steps from before an exact checkpoint have the number 0.
void AdaptiveSchedule::report_loss(std::uint64_t count, std::uint64_t last, ReportLoss::Cause cause) {
    if (count != 0) emit(ReportLoss{last + 1 - std::min(count, last + 1), last, cause});
}

Fragments AdaptiveSchedule::with_unsent_steps() const {
    Fragments out;
    for (std::size_t i = 0; i < out.size(); ++i)
        out[i] = unsent_.at(i).count != 0 || (erased_[i] && full_.request != Request::end);
    return out;
}

// ---- Transitions

void AdaptiveSchedule::step(const Facts &facts, const Input &input, Effects &effects) {
    facts_ = facts;
    effects_ = &effects;
    std::visit([this](const auto &in) { on(in); }, input);
    effects_ = nullptr;
    PCCL_ASSERT((call_ == Call::none) == (awaited_ == Awaited::nothing));
    PCCL_ASSERT(call_ != Call::none || full_.syncs_left == 0);
}

void AdaptiveSchedule::on(const Done &in) {
    const Awaited done = std::exchange(awaited_, Awaited::nothing);
    if (done == Awaited::thaw) return show_model();
    PCCL_ASSERT(done == Awaited::take_steps || done == Awaited::merge || done == Awaited::show_model);
    drop_unsent(in.reset, ReportLoss::Cause::reset);
    if (done == Awaited::take_steps) return launch();
    done == Awaited::merge ? after_merge() : after_model();
}

void AdaptiveSchedule::on(const Agreed &in) {
    if (awaited_ == Awaited::rest) {
        answered(Awaited::rest);
        return in.value ? end_call() : begin_sync();
    }
    answered(Awaited::drop);
    if (in.value) {
        emit(Warning::missed_evaluation);
        move_to(Stage::idle);
    }
    end_call();
}

/// The steps stay where they are, so that an exact checkpoint has them. Left follows before the peer joins again.
void AdaptiveSchedule::on(const Failed &) {
    call_ = Call::none;
    awaited_ = Awaited::nothing;
    full_.syncs_left = 0;
    attachment_.clear();
}

void AdaptiveSchedule::begin_call(Call call) {
    PCCL_ASSERT(call_ == Call::none);
    call_ = call;
}

void AdaptiveSchedule::end_call() {
    const Call ended = std::exchange(call_, Call::none);
    attachment_.clear();
    if (ended >= Call::merging_step && ended <= Call::evaluating_step) skip_steps();
}

void AdaptiveSchedule::ask(Effect effect, Awaited awaited) {
    PCCL_ASSERT(call_ != Call::none && awaited_ == Awaited::nothing);
    awaited_ = awaited;
    emit(std::move(effect));
}

void AdaptiveSchedule::answered(Awaited awaited) {
    PCCL_ASSERT(awaited_ == awaited);
    awaited_ = Awaited::nothing;
}

void AdaptiveSchedule::move_to(Stage stage) {
    switch (stage) {
    case Stage::idle: PCCL_ASSERT(stage_ == Stage::applied || stage_ == Stage::holding); break;
    case Stage::in_flight: PCCL_ASSERT(stage_ == Stage::idle); break;
    case Stage::arrived: PCCL_ASSERT(stage_ == Stage::in_flight); break;
    case Stage::applied: PCCL_ASSERT(is_averaging()); break;
    case Stage::holding: PCCL_ASSERT(stage_ == Stage::applied); break;
    }
    stage_ = stage;
}

}  // namespace pccl::train::adaptive
