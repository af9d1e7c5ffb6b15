// See train/fixed/fixed_trainer.h.
#include "train/fixed/fixed_trainer.h"

#include <pccl/extend.h>

#include "train/outer/drive.h"

namespace pccl::train {

Status FixedTrainer::open() {
    PCCL_TRY(OuterTrainer::open());
    if (state_.start) arithmetic_->copy(state_.parameters, state_.start, state_.size);
    if (config_.quorum != 0) track_attendance({config_.quorum, std::chrono::milliseconds(config_.grace_ms)});
    return arithmetic_->wait();
}

// ---- Inputs

fixed::Effects FixedTrainer::feed(const fixed::Input &input) {
    fixed::Effects effects;
    schedule_.step(now(), input, effects);
    return effects;
}

Status FixedTrainer::run(fixed::Input input) {
    return drive<fixed::Input>(std::move(input), fixed::Failed{}, std::bind_front(&FixedTrainer::feed, this),
                               [this](const auto &effect, Answer &answer) {
                                   answer = fixed::Done{};
                                   return this->carry_out(effect, answer);
                               });
}

Status FixedTrainer::check_end_of_round() const {
    PCCL_TRY(OuterTrainer::check_end_of_round());
    if (config_.quorum == 0) return {};
    return Error{pcclInvalidUsage, "pcclTrainerEndRound cannot be combined with `quorum`, which ends rounds. Call "
                                   "pcclTrainerStep instead, or clear `quorum`"};
}

Attendance::Presence FixedTrainer::own_presence() {
    if (attendance_ && (attendance_->is_over(present_round()) || has_made_last_round())) return Presence::over;
    return attendance_ && participation_.is_late() ? Presence::called : Presence::stepping;
}

/// An average without the program has brought an order to end. The members whose programs were present make no further round.
bool FixedTrainer::has_made_last_round() const {
    return config_.quorum != 0 && consensus_.is_single_process() && common_order().ends_training();
}

Status FixedTrainer::advance(bool end_round) {
    if (method_.is_local()) {
        ++state_.counters.inner_steps;
        return {};
    }
    const bool is_timed = schedule_.rounds().adapts() || auto_rule_.adapts_delay();
    if (is_timed && left_at_ != Clock::Time()) steps_s_ += seconds_of(now() - left_at_);
    const RunProgress &progress = state_.counters.run, before = progress;
    Status returned = participation_.step(presence_ >= Presence::called) ? return_to_run() : Status{};
    if (has_made_last_round()) return returned;
    const Status outcome = run(fixed::InnerStep{end_round || presence_ == Presence::over, !returned || participation_.is_late()});
    // Programs count their rounds by this event too. The other event also tells them that their parameters are new.
    if (progress.outer_steps > before.outer_steps && progress.scheduled_outer_steps() == before.scheduled_outer_steps())
        status_.events = (status_.events & ~PCCL_TRAINER_OUTER_STEP) | PCCL_TRAINER_STATE_RECEIVED;
    if (is_timed) left_at_ = now();
    return returned ? outcome : returned;
}

Status FixedTrainer::miss_round() {
    if (!participation_.is_late()) arithmetic_->copy(state_.start ? state_.start : state_.parameters, state_.base, state_.size);
    return sync_in_background(
        [this] { return admission_.has_skipped_most() ? leave_for_newcomers() : run(fixed::GraceExpired{}); });
}

Status FixedTrainer::join_launch() {
    PCCL_TRY(run(fixed::Enter{}));
    return arithmetic_->wait();
}

Status FixedTrainer::conclude_with_last_round() {
    if (method_.is_local() || !participation_.missed_outcome()) return conclude();
    const Status outcome = run(fixed::Finish{participation_.is_late()});
    if (participation_.is_ending()) participation_.end();
    return outcome ? conclude() : outcome;
}

// ---- Effects

Status FixedTrainer::carry_out(const fixed::Admit &effect, Answer &answer) {
    return admit({.point = effect.point, .continues = effect.continues}, answer->emplace<fixed::Admitted>());
}

Status FixedTrainer::carry_out(const fixed::Apply &, Answer &) { return apply_and_merge(); }

/// The pseudo-gradient is measured from the start of this round, before the previous round's average moves the outer parameters.
Status FixedTrainer::carry_out(const fixed::EndDelayedRound &, Answer &) {
    const Fragment &fragment = layout_.fragments.front();
    bool has_average = state_.counters.run.held == Held::average && admission_.state() != Admission::State::receives_again;
    state_.counters.run.held = Held::nothing;
    if (sync_->has_pending()) {
        PCCL_TRY(collect_earliest(has_average));
        if (health_.was_outlier()) publish(fragment, state_.start);  // this round began at the outlier, so its steps are dropped
    }
    PCCL_TRY(take_pseudo_gradient(fragment));
    const auto step = has_average ? apply(0, !state_.start && !admission_.synchronizes_again()) : FragmentSync::OuterStepResult{};
    PCCL_TRY(step);
    if (admission_.synchronizes_again()) PCCL_TRY(resynchronize());
    if (!step->is_published) restart(fragment);
    return {};
}

Status FixedTrainer::carry_out(const fixed::Launch &effect, Answer &answer) {
    sync_->claim(effect.fragment, membership_->world());
    Contribution c;
    if (!effect.enters && !method_.is_delayed()) PCCL_TRY(take_pseudo_gradient(layout_.fragments[effect.fragment], &c));
    const std::uint64_t round_steps = schedule_.round_steps();
    c.quantization = config_.quantization;
    c.weighted = config_.weighted;
    c.weight = weight_given_ ? weight_ : static_cast<double>(round_steps);
    c.last = participation_.is_ending();
    c.very_last = effect.is_very_last;
    if (c.last) c.stop = own_stop();
    if (c.last && round_steps == 0 && !weight_given_) c.weight = last_weight_;  // a further fragment with the same steps
    c.entering = effect.enters;
    c.steps = effect.steps;
    c.average_s = average_s_;
    c.step_s = is_absent() ? 0.0 : steps_s_ / static_cast<double>(std::max<std::uint64_t>(round_steps, 1));
    if (method_.is_automatic()) {
        c.plan = [this, fragment = effect.fragment, counters = state_.counters](const AverageMeasures &measures) {
            return auto_rule_.factors(counters, fragment, measures);
        };
    }
    announce();
    PCCL_TRY(launch(effect.fragment, c, state_.counters));
    answer = fixed::Launched{!is_absent()};
    if (is_absent()) return {};
    last_weight_ = c.weight;
    steps_s_ = 0.0;
    forget_weight();
    return {};
}

/// A newcomer that catches up can become ready at any moment, and an earlier answer would cost it a round.
Status FixedTrainer::carry_out(const fixed::AskAhead &, Answer &) {
    if (!sync_->has_followers()) membership_->ask_ahead();
    return {};
}

Status FixedTrainer::carry_out(const fixed::BeginLastRound &, Answer &) {
    if (!participation_.is_ending()) participation_.begin(Participation::Rounds::ending);
    return interrupted_ ? interruption() : Status{};
}

Status FixedTrainer::carry_out(const fixed::AwaitOthers &, Answer &answer) {
    if (sync_->has_pending()) {
        const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
        participation_.set_others_continue(sync_->await_arrival().back().continues);
    }
    bool continues = participation_.others_continue();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::continuation, continues));
    answer = fixed::OthersKnown{continues};
    return {};
}

Status FixedTrainer::carry_out(const fixed::AskForEnd &effect, Answer &answer) {
    using Waits = fixed::AskForEnd::Waits;
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    if (effect.waits == Waits::for_average) sync_->await_arrival();
    constexpr std::chrono::milliseconds kNewsLimit{2000}, kNewsPoll{10};
    const auto final_step = [this] {
        const RunNews news = collectives_->news();
        return run_steps_ != 0 ? run_steps_ : news.lineage == membership_->lineage().id ? news.final_step : 0;
    };
    const auto may_wait = [this, until = now() + kNewsLimit] {
        return run_steps_ == 0 && now() < until && !interrupted_ && !collectives_->leave_requested();
    };
    while (effect.waits == Waits::for_news && final_step() < effect.step && may_wait())
        collectives_->clock().pause(kNewsPoll);
    bool has_ended = final_step() == effect.step;
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::step, has_ended));
    if (has_ended) {
        pcclLogWarning(
            ("the run has ended at step " + std::to_string(effect.step) +
             ", so this program's further steps are discarded. It joined within the first round: end its loop by `inner_steps`")
                .c_str());
    }
    answer = fixed::EndKnown{has_ended};
    return {};
}

void FixedTrainer::announce() {
    if (attendance_ && participation_.waits()) attendance_->arrive(schedule_.rounds().ending());
}

/// The delayed methods need the pseudo-gradient at once, for the start of their next round.
bool FixedTrainer::stages_contributions() const {
    return method_.is_overlapped() && config_.overlap_steps != 0 && state_.one_fragment && place_.host();
}

/// A pseudo-gradient that is not finite is replaced by zeros. It then affects neither the other peers nor the start of this
/// peer's next round. If `c` is given, its average can compute a part of the pseudo-gradient in the background.
Status FixedTrainer::take_pseudo_gradient(const Fragment &fragment, Contribution *c) {
    float *const out = sync_->pseudo_gradient_of(fragment);
    const bool computes = sync_->computes_difference(membership_->world());
    if (!is_absent()) health_.end_round(index_of(fragment));
    if (computes) return {};
    if (!is_absent() && health_.not_finite() == kAllFinite) {
        const bool stages = c && stages_contributions() && !sync_->has_pending() && !are_on_host(parameters_);
        if (stages) PCCL_TRY(staged_.take(fragment, config_.stream, *c));
        const Fragment &rest = stages ? staged_.rest() : fragment;
        const std::size_t skipped = rest.first - fragment.first;
        const std::size_t first = arithmetic_->subtract(rest, state_.start ? state_.start : state_.parameters, out + skipped);
        if (first != rest.count) health_.found_not_finite(skipped + first);
    }
    if (is_absent() || health_.not_finite() != kAllFinite) arithmetic_->zero(out, fragment.count);
    return {};
}

/// A step of these methods needs results of the GPU, so it is never queued.
Trainer::Queueing FixedTrainer::queue_on(void *, std::optional<std::span<std::byte>> buffer) {
    if (buffer) staged_.lend(*buffer);
    return {false, stages_contributions() ? staged_.wanted_bytes() : 0};
}

Status FixedTrainer::collect_earliest(bool &has_average) {
    const bool is_dropped = schedule_.pending().front().is_dropped;
    FragmentSync::Collected collected;
    Status outcome = collect(collected, stands_in());
    if (outcome) outcome = staged_.status();
    const Average &average = collected.average;
    feed(average.outcome ? fixed::Collected{average.average_s, average.step_s, average.world} : fixed::Collected{});
    if (!average.outcome) return outcome;
    has_average = !average.nothing && !is_dropped;
    if (is_dropped && sync_->source()) sync_->source()->dropped(collected.fragment);
    if (average.seconds != 0.0 || !auto_rule_.adapts_delay()) average_s_ = average.seconds;  // a restored average has no time
    participation_.set_others_continue(average.continues);
    const std::string advice = average.world > 1 ? loss_of_defaults_.after_average(now(), status_.blocked_s, run_steps_) : "";
    if (!advice.empty()) pcclLogWarning(advice.c_str());
    return outcome;
}

// ---- Joining and leaving

Status FixedTrainer::serve_newcomers() {
    if (!consensus_.is_single_process() || admission_.synchronizes_again()) return {};
    Admission::Outcome result;
    PCCL_TRY(admit({.point = Admission::Point::within_round}, result));
    if (result.decision == Admission::Decision::regroup) PCCL_TRY(admit({.point = Admission::Point::as_decided}, result));
    return arithmetic_->wait();
}

/// A delayed method keeps its average for the next outer step unless `newcomers` is pcclNewcomersDrain or a state must be
/// repaired.
Status FixedTrainer::drain() {
    while (sync_->has_pending() && !method_.is_delayed())
        PCCL_TRY(apply_and_merge());
    if (!sync_->has_pending()) return {};
    const Fragment &fragment = layout_.fragments.front();
    bool has_average = false;
    PCCL_TRY(collect_earliest(has_average));
    if (config_.newcomers != pcclNewcomersDrain && !health_.needs_repair()) {
        state_.counters.run.held = has_average ? Held::average : Held::nothing;
        return {};
    }
    if (has_average) PCCL_TRY(apply(0));
    if (state_.start) arithmetic_->zero(sync_->pseudo_gradient_of(fragment), fragment.count);
    restart(fragment);
    return {};
}

/// A newcomer that resynchronizes receives the state after the members' outer step.
Status FixedTrainer::resynchronize() {
    const StateSource::Pause pause(sync_->source());
    PCCL_TRY(arithmetic_->wait());
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    const bool receives = admission_.state() == Admission::State::receives_again;
    if (receives) membership_->changed();  // the members' revision increased as well
    SyncResult result;
    auto outcome = membership_->synchronize(
        receives ? PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY : PCCL_SHARED_STATE_SYNC_STRATEGY_SEND_ONLY, result);
    admission_.settle();
    const bool members_gone = receives && outcome.code() == pcclNoSharedStateAvailable;
    if (sync_->source()) sync_->source()->synchronized(membership_->lineage(), state_.counters.run.outer_steps, result.received);
    status_.tx_bytes += result.tx_bytes;
    status_.rx_bytes += result.rx_bytes;
    if (result.received) status_.events |= PCCL_TRAINER_STATE_RECEIVED;
    return members_gone ? Status{} : outcome;  // the pending average was lost with the other members
}

Status FixedTrainer::restart_schedule(const SyncResult &result, Held held) {
    using Role = fixed::Synchronized::Role;
    const bool resumes = held == Held::resumed;
    const Role role = result.newcomer ? Role::newcomer : result.renews() ? Role::repaired : Role::member;
    feed(fixed::Synchronized{role, result.founded, resumes});
    if (result.renews()) {
        restart_from_outer_state();
        publish_all();
    }
    loss_of_defaults_.restart();
    if (result.own) PCCL_TRY(resume(*result.own));
    return resumes && method_.schedule != Schedule::synchronous ? resume_pending(result.own) : Status{};
}

/// The program gets the outer parameters next, and its round begins there.
void FixedTrainer::restart_from_outer_state() {
    if (state_.start) arithmetic_->copy(state_.parameters, state_.start, state_.size);
    if (state_.overlay_momentum) arithmetic_->zero(state_.overlay_momentum, state_.size);
}

void FixedTrainer::stop() {
    OuterTrainer::stop();
    if (!schedule_.has_whole_rounds(state_.counters.inner_steps)) return;
    pcclLogWarning(
        "this program ends within a round, because it has joined within one, so its parameters are not the run's model. "
        "Call `finish` (pcclTrainerFinish) after the last step");
}

void FixedTrainer::abandon() {
    OuterTrainer::abandon();
    feed(fixed::Left{});
}

Status FixedTrainer::conclude() {
    if (method_.is_local()) return {};
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    PCCL_TRY(run(fixed::Finish{.has_last_round = false}));
    if (attendance_) attendance_->end();
    on_quorum(false);
    participation_.reset();  // the program's parameters are replaced
    if (std::exchange(state_.counters.run.held, Held::nothing) == Held::average) {
        if (admission_.state() != Admission::State::receives_again) PCCL_TRY(apply(0));
        if (admission_.synchronizes_again()) PCCL_TRY(resynchronize());
    }
    while (sync_->has_pending()) {
        const std::size_t fragment = schedule_.pending().front().fragment;
        bool has_average = false;
        PCCL_TRY(collect_earliest(has_average));
        if (has_average) PCCL_TRY(apply(fragment));
    }
    PCCL_TRY(complete_state(state_.counters));
    feed(fixed::Concluded{});
    restart_from_outer_state();
    return {};
}

}  // namespace pccl::train
