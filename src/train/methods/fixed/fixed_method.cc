// See train/methods/fixed/fixed_method.h.
#include "train/methods/fixed/fixed_method.h"

#include <pccl/extend.h>

#include "train/methods/outer/drive.h"

namespace pccl::train {

Status FixedMethod::open() {
    PCCL_TRY(rounds_.open());
    if (state_.start) arithmetic().copy(state_.parameters, state_.start, state_.size);
    if (config_.quorum != 0) rounds_.track_attendance({config_.quorum, std::chrono::milliseconds(config_.grace_ms)});
    return arithmetic().wait();
}

// ---- Inputs

fixed::Effects FixedMethod::feed(const fixed::Input &input) {
    fixed::Effects effects;
    schedule_.step(now(), input, effects);
    return effects;
}

Status FixedMethod::run(fixed::Input input) {
    return drive<fixed::Input>(std::move(input), fixed::Failed{}, std::bind_front(&FixedMethod::feed, this),
                               [this](const auto &effect, Answer &answer) {
                                   answer = fixed::Done{};
                                   return this->carry_out(effect, answer);
                               });
}

Status FixedMethod::check_end_of_round() const {
    if (config_.quorum == 0) return {};
    return Error{pcclInvalidUsage, "pcclTrainerEndRound cannot be combined with `quorum`, which ends rounds. Call "
                                   "pcclTrainerStep instead, or clear `quorum`"};
}

Attendance::Presence FixedMethod::own_presence() {
    if (rounds_.attendance() && (rounds_.attendance()->is_over(present_round()) || has_made_last_round())) return Presence::over;
    return rounds_.attendance() && participation_.is_late() ? Presence::called : Presence::stepping;
}

/// An average without the program has brought an order to end. The members whose programs were present make no further round.
bool FixedMethod::has_made_last_round() const {
    return config_.quorum != 0 && consensus_.is_single_process() && stop_.common_order().ends_training();
}

Status FixedMethod::advance(bool end_round) {
    if (traits_.is_local()) {
        ++state_.counters.inner_steps;
        return {};
    }
    const bool is_timed = schedule_.rounds().adapts() || rounds_.auto_rule().adapts_delay();
    if (is_timed && left_at_ != Clock::Time()) steps_s_ += seconds_of(now() - left_at_);
    const RunProgress &progress = state_.counters.run, before = progress;
    Status returned = participation_.step(rounds_.presence() >= Presence::called) ? return_to_run() : Status{};
    if (has_made_last_round()) return returned;
    const Status outcome =
        run(fixed::InnerStep{end_round || rounds_.presence() == Presence::over, !returned || participation_.is_late()});
    // Programs count their rounds by this event too. The other event also tells them that their parameters are new.
    if (progress.outer_steps > before.outer_steps && progress.scheduled_outer_steps() == before.scheduled_outer_steps())
        status_.events = (status_.events & ~PCCL_TRAINER_OUTER_STEP) | PCCL_TRAINER_STATE_RECEIVED;
    if (is_timed) left_at_ = now();
    return returned ? outcome : returned;
}

Status FixedMethod::miss_round() {
    if (!participation_.is_late()) arithmetic().copy(state_.start ? state_.start : state_.parameters, state_.base, state_.size);
    return rounds_.sync_in_background(
        [this] { return rounds_.admission().has_skipped_most() ? rounds_.leave_for_newcomers() : run(fixed::GraceExpired{}); });
}

Status FixedMethod::join_launch() {
    PCCL_TRY(run(fixed::Enter{}));
    return arithmetic().wait();
}

Status FixedMethod::conclude_with_last_round() {
    if (traits_.is_local() || !participation_.missed_outcome()) return conclude();
    const Status outcome = run(fixed::Finish{participation_.is_late()});
    if (participation_.is_ending()) participation_.end();
    return outcome ? conclude() : outcome;
}

// ---- Effects

Status FixedMethod::carry_out(const fixed::Admit &effect, Answer &answer) {
    return rounds_.admit({.point = effect.point, .continues = effect.continues}, answer->emplace<fixed::Admitted>());
}

Status FixedMethod::carry_out(const fixed::Apply &, Answer &) { return apply_and_merge(); }

/// The pseudo-gradient is measured from the start of this round, before the previous round's average moves the outer parameters.
Status FixedMethod::carry_out(const fixed::EndDelayedRound &, Answer &) {
    const Fragment &fragment = model_.layout().fragments.front();
    bool has_average =
        state_.counters.run.held == Held::average && rounds_.admission().state() != Admission::State::receives_again;
    state_.counters.run.held = Held::nothing;
    if (rounds_.sync().has_pending()) {
        PCCL_TRY(collect_earliest(has_average));
        if (rounds_.health().was_outlier())
            model_.publish(fragment, state_.start);  // this round began at the outlier, so its steps are dropped
    }
    PCCL_TRY(take_pseudo_gradient(fragment));
    const auto step = has_average ? rounds_.apply(0, !state_.start && !rounds_.admission().synchronizes_again())
                                  : FragmentSync::OuterStepResult{};
    PCCL_TRY(step);
    if (rounds_.admission().synchronizes_again()) PCCL_TRY(resynchronize());
    if (!step->is_published) restart(fragment);
    return {};
}

Status FixedMethod::carry_out(const fixed::Launch &effect, Answer &answer) {
    rounds_.sync().claim(effect.fragment, run_.world());
    Contribution c;
    if (!effect.enters && !traits_.is_delayed()) PCCL_TRY(take_pseudo_gradient(model_.layout().fragments[effect.fragment], &c));
    const std::uint64_t round_steps = schedule_.round_steps();
    c.quantization = config_.quantization;
    c.weighted = config_.weighted;
    c.weight = program_.weight_given ? program_.weight : static_cast<double>(round_steps);
    c.last = participation_.is_ending();
    c.very_last = effect.is_very_last;
    if (c.last) c.stop = stop_.own_stop();
    if (c.last && round_steps == 0 && !program_.weight_given) c.weight = last_weight_;  // a further fragment with the same steps
    c.entering = effect.enters;
    c.steps = effect.steps;
    c.average_s = average_s_;
    c.step_s = participation_.is_absent() ? 0.0 : steps_s_ / static_cast<double>(std::max<std::uint64_t>(round_steps, 1));
    if (traits_.is_automatic()) {
        c.plan = [this, fragment = effect.fragment, counters = state_.counters](const AverageMeasures &measures) {
            return rounds_.auto_rule().factors(counters, fragment, measures);
        };
    }
    announce();
    PCCL_TRY(rounds_.launch(effect.fragment, c, state_.counters));
    answer = fixed::Launched{!participation_.is_absent()};
    if (participation_.is_absent()) return {};
    last_weight_ = c.weight;
    steps_s_ = 0.0;
    rounds_.forget_weight();
    return {};
}

/// A newcomer that catches up can become ready at any moment, and an earlier answer would cost it a round.
Status FixedMethod::carry_out(const fixed::AskAhead &, Answer &) {
    if (!rounds_.sync().has_followers()) run_.ask_ahead();
    return {};
}

Status FixedMethod::carry_out(const fixed::BeginLastRound &, Answer &) {
    if (!participation_.is_ending()) participation_.begin(Participation::Rounds::ending);
    return interrupts_.is_raised() ? interruption() : Status{};
}

Status FixedMethod::carry_out(const fixed::AwaitOthers &, Answer &answer) {
    if (rounds_.sync().has_pending()) {
        const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
        participation_.set_others_continue(rounds_.sync().await_arrival().back().continues);
    }
    bool continues = participation_.others_continue();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::continuation, continues));
    answer = fixed::OthersKnown{continues};
    return {};
}

Status FixedMethod::carry_out(const fixed::AskForEnd &effect, Answer &answer) {
    using Waits = fixed::AskForEnd::Waits;
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    if (effect.waits == Waits::for_average) rounds_.sync().await_arrival();
    constexpr std::chrono::milliseconds kNewsLimit{2000}, kNewsPoll{10};
    const auto final_step = [this] {
        const RunNews news = collectives_.news();
        return program_.run_steps != 0 ? program_.run_steps : news.lineage == run_.lineage().id ? news.final_step : 0;
    };
    const auto may_wait = [this, until = now() + kNewsLimit] {
        return program_.run_steps == 0 && now() < until && !interrupts_.is_raised() && !collectives_.leave_requested();
    };
    while (effect.waits == Waits::for_news && final_step() < effect.step && may_wait())
        collectives_.clock().pause(kNewsPoll);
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

void FixedMethod::announce() {
    if (rounds_.attendance() && participation_.waits()) rounds_.attendance()->arrive(schedule_.rounds().ending());
}

/// The delayed methods need the pseudo-gradient at once, for the start of their next round.
bool FixedMethod::stages_contributions() const {
    return traits_.is_overlapped() && config_.overlap_steps != 0 && state_.one_fragment && model_.place().host();
}

/// A pseudo-gradient that is not finite is replaced by zeros. It then affects neither the other peers nor the start of this
/// peer's next round. If `c` is given, its average can compute a part of the pseudo-gradient in the background.
Status FixedMethod::take_pseudo_gradient(const Fragment &fragment, Contribution *c) {
    float *const out = rounds_.sync().pseudo_gradient_of(fragment);
    const bool computes = rounds_.sync().computes_difference(run_.world());
    if (!participation_.is_absent()) rounds_.health().end_round(model_.index_of(fragment));
    if (computes) return {};
    if (!participation_.is_absent() && rounds_.health().not_finite() == kAllFinite) {
        const bool stages = c && stages_contributions() && !rounds_.sync().has_pending() && !are_on_host(model_.parameters());
        if (stages) PCCL_TRY(staged_.take(fragment, config_.stream, *c));
        const Fragment &rest = stages ? staged_.rest() : fragment;
        const std::size_t skipped = rest.first - fragment.first;
        const std::size_t first = arithmetic().subtract(rest, state_.start ? state_.start : state_.parameters, out + skipped);
        if (first != rest.count) rounds_.health().found_not_finite(skipped + first);
    }
    if (participation_.is_absent() || rounds_.health().not_finite() != kAllFinite) arithmetic().zero(out, fragment.count);
    return {};
}

/// A step of these methods needs results of the GPU, so it is never queued.
Queueing FixedMethod::queue_on(void *, std::optional<std::span<std::byte>> buffer) {
    if (buffer) staged_.lend(*buffer);
    return {false, stages_contributions() ? staged_.wanted_bytes() : 0};
}

Status FixedMethod::collect_earliest(bool &has_average) {
    const bool is_dropped = schedule_.pending().front().is_dropped;
    FragmentSync::Collected collected;
    Status outcome = rounds_.collect(collected, !participation_.waits());
    if (outcome) outcome = staged_.status();
    const Average &average = collected.average;
    feed(average.outcome ? fixed::Collected{average.average_s, average.step_s, average.world} : fixed::Collected{});
    if (!average.outcome) return outcome;
    has_average = !average.nothing && !is_dropped;
    if (is_dropped && rounds_.sync().source()) rounds_.sync().source()->dropped(collected.fragment);
    if (average.seconds != 0.0 || !rounds_.auto_rule().adapts_delay())
        average_s_ = average.seconds;  // a restored average has no time
    participation_.set_others_continue(average.continues);
    const std::string advice =
        average.world > 1 ? loss_of_defaults_.after_average(now(), status_.blocked_s, program_.run_steps) : "";
    if (!advice.empty()) pcclLogWarning(advice.c_str());
    return outcome;
}

// ---- Joining and leaving

Status FixedMethod::serve_newcomers() {
    if (!consensus_.is_single_process() || rounds_.admission().synchronizes_again()) return {};
    Admission::Outcome result;
    PCCL_TRY(rounds_.admit({.point = Admission::Point::within_round}, result));
    if (result.decision == Admission::Decision::regroup) PCCL_TRY(rounds_.admit({.point = Admission::Point::as_decided}, result));
    return arithmetic().wait();
}

/// A delayed method keeps its average for the next outer step unless `newcomers` is pcclNewcomersDrain or a state must be
/// repaired.
Status FixedMethod::drain() {
    while (rounds_.sync().has_pending() && !traits_.is_delayed())
        PCCL_TRY(apply_and_merge());
    if (!rounds_.sync().has_pending()) return {};
    const Fragment &fragment = model_.layout().fragments.front();
    bool has_average = false;
    PCCL_TRY(collect_earliest(has_average));
    if (config_.newcomers != pcclNewcomersDrain && !rounds_.health().needs_repair()) {
        state_.counters.run.held = has_average ? Held::average : Held::nothing;
        return {};
    }
    if (has_average) PCCL_TRY(rounds_.apply(0));
    if (state_.start) arithmetic().zero(rounds_.sync().pseudo_gradient_of(fragment), fragment.count);
    restart(fragment);
    return {};
}

/// A newcomer that resynchronizes receives the state after the members' outer step.
Status FixedMethod::resynchronize() {
    const StateSource::Pause pause(rounds_.sync().source());
    PCCL_TRY(arithmetic().wait());
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    const bool receives = rounds_.admission().state() == Admission::State::receives_again;
    if (receives) run_.changed();  // the members' revision increased as well
    SyncResult result;
    auto outcome = run_.synchronize(
        receives ? PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY : PCCL_SHARED_STATE_SYNC_STRATEGY_SEND_ONLY, result);
    rounds_.admission().settle();
    const bool members_gone = receives && outcome.code() == pcclNoSharedStateAvailable;
    if (rounds_.sync().source())
        rounds_.sync().source()->synchronized(run_.lineage(), state_.counters.run.outer_steps, result.received);
    status_.tx_bytes += result.tx_bytes;
    status_.rx_bytes += result.rx_bytes;
    if (result.received) status_.events |= PCCL_TRAINER_STATE_RECEIVED;
    return members_gone ? Status{} : outcome;  // the pending average was lost with the other members
}

Status FixedMethod::restart_schedule(const SyncResult &result, Held held) {
    using Role = fixed::Synchronized::Role;
    const bool resumes = held == Held::resumed;
    const Role role = result.newcomer ? Role::newcomer : result.renews() ? Role::repaired : Role::member;
    feed(fixed::Synchronized{role, result.founded, resumes});
    if (result.renews()) {
        restart_from_outer_state();
        model_.publish_all();
    }
    loss_of_defaults_.restart();
    if (result.own) PCCL_TRY(resume(*result.own));
    return resumes && traits_.schedule != Schedule::synchronous ? resume_pending(result.own) : Status{};
}

/// The program gets the outer parameters next, and its round begins there.
void FixedMethod::restart_from_outer_state() {
    if (state_.start) arithmetic().copy(state_.parameters, state_.start, state_.size);
    if (state_.overlay_momentum) arithmetic().zero(state_.overlay_momentum, state_.size);
}

void FixedMethod::stop() {
    rounds_.stop();
    if (!schedule_.has_whole_rounds(state_.counters.inner_steps)) return;
    pcclLogWarning(
        "this program ends within a round, because it has joined within one, so its parameters are not the run's model. "
        "Call `finish` (pcclTrainerFinish) after the last step");
}

void FixedMethod::abandon() {
    rounds_.abandon();
    feed(fixed::Left{});
}

Status FixedMethod::conclude() {
    if (traits_.is_local()) return {};
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    PCCL_TRY(run(fixed::Finish{.has_last_round = false}));
    if (rounds_.attendance()) rounds_.attendance()->end();
    rounds_.on_quorum(false);
    participation_.reset();  // the program's parameters are replaced
    if (std::exchange(state_.counters.run.held, Held::nothing) == Held::average) {
        if (rounds_.admission().state() != Admission::State::receives_again) PCCL_TRY(rounds_.apply(0));
        if (rounds_.admission().synchronizes_again()) PCCL_TRY(resynchronize());
    }
    while (rounds_.sync().has_pending()) {
        const std::size_t fragment = schedule_.pending().front().fragment;
        bool has_average = false;
        PCCL_TRY(collect_earliest(has_average));
        if (has_average) PCCL_TRY(rounds_.apply(fragment));
    }
    PCCL_TRY(rounds_.complete_state(state_.counters));
    feed(fixed::Concluded{});
    restart_from_outer_state();
    return {};
}

}  // namespace pccl::train
