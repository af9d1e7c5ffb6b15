// The inputs that an AdaptiveMethod gives its schedule. See train/methods/adaptive/adaptive_method.h.
#include "train/methods/adaptive/adaptive_method.h"

#include <bit>

#include "device/copy.h"
#include "train/epochs/epoch_share.h"
#include "train/methods/outer/drive.h"

namespace pccl::train {

/// One announcement begins a sync.
Status AdaptiveMethod::open() {
    PCCL_TRY(rounds_.open());
    overlap_.emplace(rounds_.owner_of_syncs(), rounds_.sync());
    PCCL_TRY(overlap_->staging().open());
    rounds_.track_attendance({.quorum = 1, .grace = std::chrono::seconds(1), .tend = [this] { tick(); }, .relays = true});
    return {};
}

adaptive::Facts AdaptiveMethod::facts() const {
    return {.now = now(),
            .step = clock(),
            .steps_made = program_.steps_made,
            .run_steps = epochs_ ? std::uint64_t{has_all_samples()} : program_.run_steps,
            .fragments = model_.layout().fragments.size(),
            .step_s = pace_.step_s(),
            .next_step_at = pace_.next_step_at(),
            .announced_at = announced_at_,
            .is_called = rounds_.attendance()->is_over(present_round()),
            .must_leave = must_rest(),
            .is_urged = is_urged(),
            .holds_until = holds_until()};
}

void AdaptiveMethod::note_arrival() {
    adaptive::Effects none;
    if (schedule_.stage() == Stage::in_flight && last_.has_arrived) schedule_.step(facts(), adaptive::AverageArrived{}, none);
}

Status AdaptiveMethod::run(adaptive::Input input) {
    const auto feed = [this](const adaptive::Input &next) {
        note_arrival();
        adaptive::Effects effects;
        schedule_.step(facts(), next, effects);
        return effects;
    };
    return drive<adaptive::Input>(std::move(input), adaptive::Failed{}, feed,
                                  [this](const auto &effect, Answer &answer) { return this->carry_out(effect, answer); });
}

// ---- Calls of the program

void AdaptiveMethod::begin_use() const {
    const Clock::Time start = now();
    rounds_.begin_use();
    if (schedule_.stage() == Stage::applied) pace_.add_cost(seconds_of(now() - start));  // for the outer step
}

void AdaptiveMethod::end_use() const {
    rounds_.attendance()->expect(pace_.next_step_at(), duration_of(schedule_.grace_s(facts())));
    rounds_.end_use();
}

/// The step after a background sync receives its outcome.
Attendance::Presence AdaptiveMethod::own_presence() {
    note_arrival();
    const adaptive::Work work = schedule_.next_work(facts());
    if (work == adaptive::Work::sync) return Presence::over;
    return work == adaptive::Work::merge || participation_.is_late() ? Presence::called : Presence::stepping;
}

/// A program in C names its stream once, in the configuration.
Status AdaptiveMethod::advance(bool end_round) {
    const bool is_due = end_round || is_known_due();
    if (config_.stream && is_due) queue_on(config_.stream, std::nullopt);
    Status outcome = advance_schedule(end_round, is_due);
    if (config_.stream) arithmetic().queue_on(nullptr);
    return outcome;
}

Status AdaptiveMethod::advance_schedule(bool end_round, bool is_due) {
    using adaptive::Work;
    const bool is_queued = is_due && arithmetic().queued_on() != nullptr;
    if (is_due && !is_queued && !model_.parameters().front().place.host())
        PCCL_TRY(device::wait_for(model_.parameters().front().data, config_.stream));
    const Clock::Time start = now();
    if (epochs_ && epochs_->accumulation()) end_divided_step();
    const double samples = epochs_ ? static_cast<double>(std::max<std::uint64_t>(1, epochs_->step(program_.steps_made))) : 1.0;
    const double blocked_s = reporter_.status().blocked_s,
                 weight = program_.weight_given ? std::exchange(program_.weight, 0.0) : samples;
    is_queued ? begin_queued_step() : pace_.step_begins(start, is_due);
    last_weight_ = weight;
    set_clock(clock() + 1);
    syncs_without_step_ = 0;
    const Status missed = participation_.step(is_due) ? participation_.take_missed_outcome() : Status{};
    const Work work = !is_due || !missed ? Work::count : rounds_.presence() == Presence::over ? Work::sync : Work::merge;
    PCCL_TRY(run(adaptive::InnerStep{work, weight, end_round && missed}));
    PCCL_TRY(missed);
    move_position();
    constexpr std::uint64_t kMostUncounted = 8;
    if (is_due) PCCL_TRY(await_run(kMostUncounted));
    const bool is_usual = (reporter_.status().events & (PCCL_TRAINER_WORLD_GREW | PCCL_TRAINER_RUN_MODEL)) == 0;
    if (is_queued)
        end_queued_step(is_usual ? std::optional(reporter_.status().blocked_s - blocked_s) : std::nullopt);
    else
        pace_.call_ends(now(),
                        !is_usual ? 0.0 : std::max(0.0, seconds_of(now() - start) - (reporter_.status().blocked_s - blocked_s)));
    return {};
}

/// A broken device can return at once. Its program would reach the run's length long before the sound ones, and end the run.
Status AdaptiveMethod::await_run(std::uint64_t most_ahead) {
    constexpr unsigned kMostIdleCalls = 2 * kSyncsPerRound;  // the others can hang, and only a step shows that it has recovered
    for (unsigned idle_calls = 0; idle_calls < kMostIdleCalls;) {
        const std::uint64_t ahead = schedule_.uncounted_steps();
        if (epochs_ || ahead <= most_ahead || (reporter_.status().events & PCCL_TRAINER_RUN_MODEL) != 0) break;
        const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
        if (interrupts_.is_raised()) return interruption();
        if (schedule_.stage() == Stage::idle) await_call(interval_s());
        PCCL_TRY(run(adaptive::Await{}));
        idle_calls = schedule_.uncounted_steps() < ahead ? 0 : idle_calls + 1;
    }
    return {};
}

Status AdaptiveMethod::show_model(const std::string &attachment) {
    if (schedule_.has_present_model(facts()) || !epoch_models_.empty()) return {};
    if (participation_.step(true)) PCCL_TRY(participation_.take_missed_outcome());
    PCCL_TRY(await_run(0));
    return schedule_.has_present_model(facts()) ? Status{} : evaluate(attachment);
}

Status AdaptiveMethod::evaluate(const std::string &attachment) {
    if (participation_.step(true)) PCCL_TRY(participation_.take_missed_outcome());
    Status outcome = run(adaptive::Evaluate{attachment});
    if (outcome) move_position();
    pace_.call_ends(now(), 0.0);
    return outcome;
}

/// The first sync of the full sync admits them.
Status AdaptiveMethod::serve_newcomers() {
    if (!consensus_.is_single_process()) return {};
    PCCL_TRY(evaluate(""));
    return arithmetic().wait();
}

Status AdaptiveMethod::conclude_with_last_round() {
    attachments_.taken.clear();
    epoch_models_.clear();
    const bool ends_run = program_.run_steps != 0 && clock() >= program_.run_steps && !schedule_.has_present_model(facts());
    if (participation_.missed_outcome() && ends_run) PCCL_TRY(await_run(0));
    if (participation_.missed_outcome()) PCCL_TRY(run(adaptive::Finish{}));
    // A slow program skips to the step of the model, so that the run resumes there from any checkpoint. The parts of an island
    // can have learnt of the order and of that step differently.
    const std::uint64_t step = schedule_.plan().step;
    move_position();
    if (!epochs_ && stop_.common_order().kind == RunOrder::Kind::pause && consensus_.is_single_process() &&
        (program_.run_steps == 0 || step < program_.run_steps))
        state_.counters.inner_steps = std::max(state_.counters.inner_steps, step);
    // A program that ends before its late validations gets the newest model, and needs the attachment of that.
    const std::string newest = !epochs_ ? "" : attachments_.unseen.empty() ? attachments_.taken : attachments_.unseen;
    PCCL_TRY(conclude());
    attachments_.taken = newest;
    return {};
}

Status AdaptiveMethod::conclude() {
    const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
    rounds_.attendance()->end();
    if (rounds_.sync().has_pending()) announce_sync(schedule_.plan().syncs - 1);
    rounds_.on_quorum(false);
    participation_.reset();  // the program's parameters are replaced
    last_.applied = {};
    PCCL_TRY(run(adaptive::Drain{}));
    PCCL_TRY(last_.applied);
    PCCL_TRY(rounds_.complete_state(shared_counters()));
    leave_schedule();
    return {};
}

void AdaptiveMethod::abandon() {
    rounds_.attendance()->end();
    settle_state();
    rounds_.abandon();
    leave_schedule();
}

void AdaptiveMethod::leave_schedule() {
    static_cast<void>(overlap_->end());
    static_cast<void>(overlap_->take_flaw());
    overlap_->drop_correction();
    static_cast<void>(arithmetic().wait());    // the next wait reports an error
    static_cast<void>(run(adaptive::Left{}));  // it only reports
    if (epochs_) epochs_->leave();
    pace_ = {};
    shared_plan_ = {};
    plan_reports_.forget_plan();
    last_.verdict = {};
    suspension_.cancel();
    last_.costs = {};
    attachments_.taken.clear();
    attachments_.unseen.clear();
    epoch_models_.clear();
}

// ---- The attendance's thread

/// A peer that holds a model makes no sync, so its program misses none.
Status AdaptiveMethod::miss_round() {
    const auto expire = [this] { return run(adaptive::GraceExpired{}); };
    PCCL_TRY(forfeit_if_overdue());
    if (epochs_ && schedule_.stage() == Stage::holding) PCCL_TRY(keep_epoch_model());
    return schedule_.stage() == Stage::holding ? expire() : rounds_.sync_in_background(expire);
}

/// `last_.applied` keeps a failure.
void AdaptiveMethod::tick() {
    note_arrival();
    const bool applies = schedule_.stage() == Stage::arrived && state_.keeps_survey;
    const auto feed = [&] { return run(adaptive::Tick{applies}); };
    static_cast<void>(applies ? rounds_.without_program(feed) : feed());
}

// ---- Joining and exact checkpoints

/// The plan makes room for newcomers, so they fetch smaller states too. A piece must arrive between two averages.
/// An island that returns from a rest cannot try again.
FetchLimits AdaptiveMethod::fetch_limits() const {
    constexpr std::size_t kSmallestPiece = 4096, kSmallestState = FetchLimits::kPiecesOfLargeState * kSmallestPiece;
    const std::size_t bytes = collectives_.large_state_bytes() / FetchLimits::kPiecesOfLargeState;
    return {std::min(bytes, kSmallestState), std::min(bytes, std::max(kSmallestPiece, std::bit_floor(state_.size / 16))),
            program_.steps_made == 0 || consensus_.is_single_process()};
}

void AdaptiveMethod::add_shared(std::vector<pcclTensorInfo_t> &tensors) {
    tensors.push_back({"pccl.plan", &shared_plan_, sizeof(Plan), pcclUint8, pcclDeviceCpu, false});
}

Status AdaptiveMethod::restart_schedule(const SyncResult &result, Held /*held*/) {
    const std::uint64_t step = epochs_ ? epochs_->account().clock : model_.inner_progress();
    if (result.newcomer) clock_ = step;
    adaptive::Synchronized input{result.founded ? Plan{} : shared_plan_, step, result.renews(), std::nullopt};
    if (result.newcomer) pace_.call_ends(now(), 0.0);
    if (result.own) result.own->get("unsent", &input.resumed.emplace());
    PCCL_TRY(run(input));
    publish_plan(schedule_.plan());
    if (!result.own) return {};
    PCCL_TRY(arithmetic().wait());
    return result.own->get_buffer("left", state_.base);
}

Status AdaptiveMethod::regrow(const Grow &grow) {
    overlap_->drop_correction();
    PCCL_TRY(arithmetic().wait());
    PCCL_TRY(rounds_.regrow(grow));
    epoch_models_.clear();
    return run(adaptive::Thawed{});
}

/// The part "left" has the base. Without it, the base is the outer parameters.
Status AdaptiveMethod::keep(OwnState &own) {
    const bool is_between_steps = schedule_.stage() == Stage::idle || schedule_.stage() == Stage::in_flight;
    if (own.wants_reading && is_between_steps && !schedule_.is_behind()) own.reading = overlap_->begin_reading();
    if (!own.reading) {
        settle_base();
        PCCL_TRY(arithmetic().wait());
    }
    if (schedule_.is_behind()) own.refer_to("left", state_.base, state_.size * sizeof(float));
    const adaptive::StepsByFragment unsent = schedule_.steps_to_resume();
    own.put("unsent", &unsent);
    return {};
}

bool AdaptiveMethod::fits(const OwnState &own) const {
    return own.has_size("left", state_.size * sizeof(float)) && own.has_size("unsent", sizeof(adaptive::StepsByFragment));
}

}  // namespace pccl::train
