// The inputs that an AdaptiveTrainer gives its schedule. See train/adaptive/adaptive_trainer.h.
#include "train/adaptive/adaptive_trainer.h"

#include <bit>

#include "device/copy.h"
#include "train/epochs/epoch_share.h"
#include "train/outer/drive.h"

namespace pccl::train {

/// One announcement begins a sync.
Status AdaptiveTrainer::open() {
    PCCL_TRY(OuterTrainer::open());
    overlap_.emplace(owner_of_syncs(), *sync_);
    track_attendance({.quorum = 1, .grace = std::chrono::seconds(1), .tend = [this] { tick(); }, .relays = true});
    return {};
}

adaptive::Facts AdaptiveTrainer::facts() const {
    return {.now = now(),
            .step = clock(),
            .steps_made = steps_made_,
            .run_steps = epochs_ ? std::uint64_t{has_all_samples()} : run_steps_,
            .fragments = layout_.fragments.size(),
            .step_s = pace_.step_s(),
            .next_step_at = pace_.next_step_at(),
            .announced_at = announced_at_,
            .is_called = attendance_->is_over(present_round()),
            .must_leave = must_rest(),
            .is_urged = is_urged(),
            .holds_until = holds_until()};
}

void AdaptiveTrainer::note_arrival() {
    adaptive::Effects none;
    if (schedule_.stage() == Stage::in_flight && has_arrived_) schedule_.step(facts(), adaptive::AverageArrived{}, none);
}

Status AdaptiveTrainer::run(adaptive::Input input) {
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

void AdaptiveTrainer::begin_use() const {
    const Clock::Time start = now();
    OuterTrainer::begin_use();
    if (schedule_.stage() == Stage::applied) pace_.add_cost(seconds_of(now() - start));  // for the outer step
}

void AdaptiveTrainer::end_use() const {
    attendance_->expect(pace_.next_step_at(), duration_of(schedule_.grace_s(facts())));
    OuterTrainer::end_use();
}

/// The step after a background sync receives its outcome.
Attendance::Presence AdaptiveTrainer::own_presence() {
    note_arrival();
    const adaptive::Work work = schedule_.next_work(facts());
    if (work == adaptive::Work::sync) return Presence::over;
    return work == adaptive::Work::merge || participation_.is_late() ? Presence::called : Presence::stepping;
}

/// A program in C names its stream once, in the configuration.
Status AdaptiveTrainer::advance(bool end_round) {
    const bool is_due = end_round || is_known_due();
    if (config_.stream && is_due) queue_on(config_.stream, std::nullopt);
    Status outcome = advance_schedule(end_round, is_due);
    if (config_.stream) arithmetic_->queue_on(nullptr);
    return outcome;
}

Status AdaptiveTrainer::advance_schedule(bool end_round, bool is_due) {
    using adaptive::Work;
    const bool is_queued = is_due && arithmetic_->queued_on() != nullptr;
    if (is_due && !is_queued && !parameters_.front().place.host())
        PCCL_TRY(device::wait_for(parameters_.front().data, config_.stream));
    const Clock::Time start = now();
    if (epochs_ && epochs_->accumulation()) end_divided_step();
    const double samples = epochs_ ? static_cast<double>(std::max<std::uint64_t>(1, epochs_->step(steps_made_))) : 1.0;
    const double blocked_s = status_.blocked_s, weight = weight_given_ ? std::exchange(weight_, 0.0) : samples;
    is_queued ? begin_queued_step() : pace_.step_begins(start, is_due);
    last_weight_ = weight;
    set_clock(clock() + 1);
    syncs_without_step_ = 0;
    const Status missed = participation_.step(is_due) ? participation_.take_missed_outcome() : Status{};
    const Work work = !is_due || !missed ? Work::count : presence_ == Presence::over ? Work::sync : Work::merge;
    PCCL_TRY(run(adaptive::InnerStep{work, weight, end_round && missed}));
    PCCL_TRY(missed);
    move_position();
    constexpr std::uint64_t kMostUncounted = 8;
    if (is_due) PCCL_TRY(await_run(kMostUncounted));
    const bool is_usual = (status_.events & (PCCL_TRAINER_WORLD_GREW | PCCL_TRAINER_RUN_MODEL)) == 0;
    if (is_queued)
        end_queued_step(is_usual ? std::optional(status_.blocked_s - blocked_s) : std::nullopt);
    else
        pace_.call_ends(now(), !is_usual ? 0.0 : std::max(0.0, seconds_of(now() - start) - (status_.blocked_s - blocked_s)));
    return {};
}

/// A broken device can return at once. Its program would reach the run's length long before the sound ones, and end the run.
Status AdaptiveTrainer::await_run(std::uint64_t most_ahead) {
    constexpr unsigned kMostIdleCalls = 2 * kSyncsPerRound;  // the others can hang, and only a step shows that it has recovered
    for (unsigned idle_calls = 0; idle_calls < kMostIdleCalls;) {
        const std::uint64_t ahead = schedule_.uncounted_steps();
        if (epochs_ || ahead <= most_ahead || (status_.events & PCCL_TRAINER_RUN_MODEL) != 0) break;
        const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
        if (interrupted_) return interruption();
        if (schedule_.stage() == Stage::idle) await_call(interval_s());
        PCCL_TRY(run(adaptive::Await{}));
        idle_calls = schedule_.uncounted_steps() < ahead ? 0 : idle_calls + 1;
    }
    return {};
}

Status AdaptiveTrainer::show_model(const std::string &attachment) {
    if (schedule_.has_present_model(facts()) || !epoch_models_.empty()) return {};
    if (participation_.step(true)) PCCL_TRY(participation_.take_missed_outcome());
    PCCL_TRY(await_run(0));
    return schedule_.has_present_model(facts()) ? Status{} : evaluate(attachment);
}

Status AdaptiveTrainer::evaluate(const std::string &attachment) {
    if (participation_.step(true)) PCCL_TRY(participation_.take_missed_outcome());
    Status outcome = run(adaptive::Evaluate{attachment});
    if (outcome) move_position();
    pace_.call_ends(now(), 0.0);
    return outcome;
}

/// The first sync of the full sync admits them.
Status AdaptiveTrainer::serve_newcomers() {
    if (!consensus_.is_single_process()) return {};
    PCCL_TRY(evaluate(""));
    return arithmetic_->wait();
}

Status AdaptiveTrainer::conclude_with_last_round() {
    attachment_.clear();
    epoch_models_.clear();
    const bool ends_run = run_steps_ != 0 && clock() >= run_steps_ && !schedule_.has_present_model(facts());
    if (participation_.missed_outcome() && ends_run) PCCL_TRY(await_run(0));
    if (participation_.missed_outcome()) PCCL_TRY(run(adaptive::Finish{}));
    // A slow program skips to the step of the model, so that the run resumes there from any checkpoint. The parts of an island
    // can have learnt of the order and of that step differently.
    const std::uint64_t step = schedule_.plan().step;
    move_position();
    if (!epochs_ && common_order().kind == RunOrder::Kind::pause && consensus_.is_single_process() &&
        (run_steps_ == 0 || step < run_steps_))
        state_.counters.inner_steps = std::max(state_.counters.inner_steps, step);
    // A program that ends before its late validations gets the newest model, and needs the attachment of that.
    const std::string newest = !epochs_ ? "" : unseen_attachment_.empty() ? attachment_ : unseen_attachment_;
    PCCL_TRY(conclude());
    attachment_ = newest;
    return {};
}

Status AdaptiveTrainer::conclude() {
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    attendance_->end();
    if (sync_->has_pending()) announce_sync(schedule_.plan().syncs - 1);
    on_quorum(false);
    participation_.reset();  // the program's parameters are replaced
    applied_ = {};
    PCCL_TRY(run(adaptive::Drain{}));
    PCCL_TRY(applied_);
    PCCL_TRY(complete_state(shared_counters()));
    leave_schedule();
    return {};
}

void AdaptiveTrainer::abandon() {
    attendance_->end();
    settle_state();
    OuterTrainer::abandon();
    leave_schedule();
}

void AdaptiveTrainer::leave_schedule() {
    static_cast<void>(overlap_->end());
    static_cast<void>(overlap_->take_flaw());
    overlap_->drop_correction();
    static_cast<void>(arithmetic_->wait());    // the next wait reports an error
    static_cast<void>(run(adaptive::Left{}));  // it only reports
    if (epochs_) epochs_->leave();
    pace_ = {};
    shared_plan_ = logged_plan_ = {};
    verdict_ = {};
    rest_.reset();
    costs_ = {};
    attachment_.clear();
    unseen_attachment_.clear();
    epoch_models_.clear();
}

// ---- The attendance's thread

/// A peer that holds a model makes no sync, so its program misses none.
Status AdaptiveTrainer::miss_round() {
    const auto expire = [this] { return run(adaptive::GraceExpired{}); };
    PCCL_TRY(forfeit_if_overdue());
    if (epochs_ && schedule_.stage() == Stage::holding) PCCL_TRY(keep_epoch_model());
    return schedule_.stage() == Stage::holding ? expire() : sync_in_background(expire);
}

/// `applied_` keeps a failure.
void AdaptiveTrainer::tick() {
    note_arrival();
    const bool applies = schedule_.stage() == Stage::arrived && state_.keeps_survey;
    const auto feed = [&] { return run(adaptive::Tick{applies}); };
    static_cast<void>(applies ? without_program(feed) : feed());
}

// ---- Joining and exact checkpoints

/// The plan makes room for newcomers, so they fetch smaller states too. A piece must arrive between two averages.
/// An island that returns from a rest cannot try again.
OuterTrainer::FetchLimits AdaptiveTrainer::fetch_limits() const {
    constexpr std::size_t kSmallestPiece = 4096, kSmallestState = kPiecesOfLargeState * kSmallestPiece;
    const std::size_t bytes = collectives_->large_state_bytes() / kPiecesOfLargeState;
    return {std::min(bytes, kSmallestState), std::min(bytes, std::max(kSmallestPiece, std::bit_floor(state_.size / 16))),
            steps_made_ == 0 || consensus_.is_single_process()};
}

void AdaptiveTrainer::add_shared(std::vector<pcclTensorInfo_t> &tensors) {
    tensors.push_back({"pccl.plan", &shared_plan_, sizeof(Plan), pcclUint8, pcclDeviceCpu, false});
}

Status AdaptiveTrainer::restart_schedule(const SyncResult &result, Held /*held*/) {
    const std::uint64_t step = epochs_ ? epochs_->account().clock : inner_progress();
    if (result.newcomer) clock_ = step;
    adaptive::Synchronized input{result.founded ? Plan{} : shared_plan_, step, result.renews(), std::nullopt};
    if (result.newcomer) pace_.call_ends(now(), 0.0);
    if (result.own) result.own->get("unsent", &input.resumed.emplace());
    PCCL_TRY(run(input));
    publish_plan(schedule_.plan());
    if (!result.own) return {};
    PCCL_TRY(arithmetic_->wait());
    return result.own->get_buffer("left", state_.base);
}

Status AdaptiveTrainer::regrow(const std::function<Status(OuterState &, Growth &)> &grow) {
    overlap_->drop_correction();
    PCCL_TRY(arithmetic_->wait());
    PCCL_TRY(OuterTrainer::regrow(grow));
    epoch_models_.clear();
    return run(adaptive::Thawed{});
}

/// The part "left" has the base. Without it, the base is the outer parameters.
Status AdaptiveTrainer::keep(OwnState &own) {
    settle_base();
    PCCL_TRY(arithmetic_->wait());
    if (schedule_.is_behind()) own.refer_to("left", state_.base, state_.size * sizeof(float));
    const adaptive::StepsByFragment unsent = schedule_.steps_to_resume();
    own.put("unsent", &unsent);
    return {};
}

bool AdaptiveTrainer::fits(const OwnState &own) const {
    return own.has_size("left", state_.size * sizeof(float)) && own.has_size("unsent", sizeof(adaptive::StepsByFragment));
}

}  // namespace pccl::train
