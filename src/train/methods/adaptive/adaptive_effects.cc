// How an AdaptiveMethod carries out each effect of train/schedule/adaptive_events.h.
#include <array>

#include <pccl/extend.h>

#include "base/log.h"
#include "train/methods/adaptive/adaptive_method.h"
#include "train/methods/adaptive/sample_words.h"
#include "train/run/runner_files.h"

namespace pccl::train {
namespace {

// The rates of a warm-up differ most in its first rounds.
constexpr std::uint64_t kYoungSyncs = std::uint64_t{4} * kSyncsPerRound;
constexpr double kYoungTolerance = 64.0;

}  // namespace

// ---- Averages

adaptive::Steps AdaptiveMethod::in_common_unit(adaptive::Steps steps) const {
    if (const double samples = schedule_.plan().step_samples; program_.weight_unit == WeightUnit::batches && samples > 0.0)
        steps.weight = static_cast<double>(steps.count) * samples;
    return steps;
}

/// A slow site makes fewer steps, so each must count more if its data is to count in full. That shortens the average.
double AdaptiveMethod::weight_of(const adaptive::Steps &steps) const {
    const Plan &plan = schedule_.plan();
    if (program_.data_weight() == 0.0 || steps.weight == 0.0) return steps.weight * plan.weight_for(pace_.step_s());
    return program_.data_weight() *
           (plan.step_s > 0.0 ? std::clamp(pace_.step_s() / plan.step_s, 1.0, 1.0 / kUselessSpeed) : 1.0);
}

/// On the averager's thread, after the verdict.
StepFactors AdaptiveMethod::choose_step(std::size_t fragment, const Counters &counters, const RateScale &scale,
                                        AverageMeasures measures) {
    const Plan &plan = last_.verdict.plan;
    measures.ends_run = last_.verdict.request != adaptive::Request::none;  // momentum makes the model worse until the next steps
    const RoundTimes times{.step = static_cast<double>(plan.step),
                           .end = static_cast<double>(plan.run_steps),
                           .round = plan.round(),
                           .overlap = plan.overlap(),
                           .others_return = plan.members > 1,
                           .has_short_rounds = true,
                           .has_epochs = static_cast<bool>(epochs_)};
    StepFactors factors = scale.is_active() ? rounds_.auto_rule().scaled_factors(counters, fragment, measures, times, scale,
                                                                                 last_.verdict.rate_change)
                                            : rounds_.auto_rule().factors(counters, fragment, measures, times);
    if (program_.data_weight() == 0.0) factors.rate = AutoRule::stretched(scale.stretch(plan.stretch), measures);
    if (plan.served_steps != 0 && plan.momentum == Plan::Momentum::dropped) factors.push = 0.0F;  // newcomers follow without it
    return factors;
}

Status AdaptiveMethod::carry_out(const adaptive::Launch &effect, Answer &answer) {
    const Clock::Time start = now();
    const std::size_t fragment = effect.fragment, elements = model_.layout().fragments[fragment].count;
    overlap_->drop_correction();
    Contribution c;
    if (const std::uint32_t bits = schedule_.plan().bits_for(elements, run_.world()); bits != 32) {
        c.makes_links = schedule_.plan().makes_links(run_.world());
        c.quantization = {bits == 8 ? pcclInt8 : bits == 4 ? pcclUint4 : pcclUint2, pcclQuantBlockScale};
        c.quantization_block = kAdaptiveBlock;
    }
    c.weighted = c.is_uneven = true;
    if (state_.counters.run.outer_steps < kYoungSyncs) c.tolerance = kYoungTolerance;
    c.steps = effect.steps.count;
    const adaptive::Steps steps = in_common_unit(effect.steps);
    const adaptive::Lag lag = program_.data_weight() == 0.0 ? effect.lag : adaptive::Lag{};  // a site counts by its data alone
    c.weight = lag.share() * weight_of(steps);
    if (lag.averages > 0.0 && c.weight > 0.0) c.least_divisor = c.weight + lag.weight_of_others();
    c.by_program = effect.by_program;
    // Otherwise the fast sites would have the syncs to themselves that fall within a slow site's step.
    const double budget = std::min(config_.max_gb_per_hour, 1e9) * 1e9 / 3600.0;
    const bool is_stepping = seconds_of(start - pace_.next_step_at()) < kJitterS + pace_.step_s();
    if (program_.data_weight() != 0.0 && effect.steps.count == 0 && is_stepping) c.reserved_weight = weight_of({1, 1.0});
    c.average_s = last_.average_s;
    if (effect.ends) c.stop = stop_.own_stop();
    SyncReport report{
        .plan = schedule_.plan(),
        .step = effect.step,
        .step_s = pace_.step_s(),
        .cost = pace_.take_cost(),
        .arithmetic_s = last_.costs.arithmetic_s,
        .is_late = participation_.is_absent(),
        .serves = rounds_.sync().has_followers(),
        .follower_bytes_per_s = rounds_.sync().source() ? rounds_.sync().source()->slowest_follower() : 0.0,
        .request = effect.request,
        .request_step = effect.request_step,
        .attachment = effect.attachment,
        .elements = elements,
        .is_doubted = (schedule_.uncounted_steps() != 0 && effect.steps.count == 0) || (last_weight_ == 0.0 && !epochs_),
        .steps = steps,
        .share = lag.share(),
        .counts_samples = program_.weight_unit == WeightUnit::samples,
        .sent_bytes = last_.costs.sent_bytes,
        .most_bytes_per_s = std::max(budget / 2.0, budget - program_.setup.directory.value_or(DirectoryFacts{}).bytes_per_s),
        .may_rest = rounds_.sync().source() != nullptr};
    // Shared epochs compare the hashes of all members, and the stages of a pipeline have different inputs.
    if (!epochs_ && consensus_.is_single_process()) report.first_batches = program_.reported.first_batches.value_or(0);
    if (epochs_) {
        PCCL_TRY(add_samples(effect, report));
        const SampleAccount &account = epochs_->account();
        c.may_jump =
            !program_.reported.has_steady_rate.value_or(false) && account.begin() != 0 && account.done() == account.begin();
        if (epochs_.rate_scale().is_active()) c.parameters = state_.parameters + model_.layout().fragments[fragment].first;
        c.run_steps = epochs_->final_clock(program_.run_steps);
    }
    last_.had_followers = report.serves;
    c.words = report.words(collectives_.self(), true);
    c.summary_by_tree = epochs_ && schedule_.plan().has_costly_summary(c.words.size() * sizeof(std::uint64_t));
    c.words_if_flawed = report.words(collectives_.self(), false);
    c.conclude = [this, report](const Average &average) -> Status {
        PCCL_TRY(report.decide(collectives_, average, last_.verdict));
        publish_plan(last_.verdict.plan);
        return {};
    };
    c.plan = [this, fragment, counters = state_.counters, scale = epochs_.rate_scale()](const AverageMeasures &measures) {
        return choose_step(fragment, counters, scale, measures);
    };
    last_.erased = {};
    const bool rounds = c.quantization.algorithm != pcclQuantNone && model_.place().host() && c.weight > 0.0;
    const std::span<const float> sent(rounds_.sync().pseudo_gradient_of(model_.layout().fragments[fragment]),
                                      rounds ? elements : 0);
    c.arrived = [this, fragment, sent, weight = static_cast<float>(c.weight)](const Average &average) {
        if (average.outcome && !average.nothing && average.world > 1 && !average.outliers.own)
            last_.erased.find(model_.layout().fragments[fragment], rounds_.sync().averages()[fragment], sent, weight);
        overlap_->step_ahead(average, last_.erased);
        last_.has_arrived = true;
    };
    overlap_->attach(c);
    last_.has_arrived = false;
    rounds_.sync().claim(fragment, run_.world());
    Status outcome = rounds_.launch(fragment, std::move(c), shared_counters());
    if (outcome)
        answer = adaptive::Launched{start};
    else
        static_cast<void>(overlap_->end());
    return outcome;
}

/// This needs no other process of the island. The status counts no missed round, because a sync does not expect every program.
Status AdaptiveMethod::carry_out(const adaptive::Apply &, Answer &answer) {
    using Own = adaptive::Applied::Own;
    FragmentSync::Collected collected;
    overlap_->hold();
    last_.applied = rounds_.collect(collected, false);
    const OverlappedSync::Outcome overlapped = overlap_->end();
    if (overlapped.was_late) queues_from_ = program_.steps_made + 8 * schedule_.plan().most_steps_ahead();
    const Average &average = collected.average;
    if (average.outcome) last_.average_s = average.seconds;
    last_.costs = {average.tx_bytes, overlapped.seconds};
    Own own = Own::left_out;
    bool has_erased = false;
    double weight = 0.0;
    bool overflows = average.overflow != kAllFinite;
    if (last_.applied && !average.nothing) {
        const std::uint64_t model_steps = std::max(progress(state_.counters) + 1, last_.verdict.plan.step);
        const auto step = rounds_.apply(collected.fragment);
        if (!step) last_.applied = step.error();
        overflows = !step || !step->is_made;
        if (!overflows) {
            state_.counters.run.model_steps = model_steps;
            weight = average.weight;
            if (!average.own_left_out) own = Own::counted;
            has_erased = last_.erased.keep(rounds_.sync().averages()[collected.fragment],
                                           state_.base + model_.layout().fragments[collected.fragment].first);
            plan_reports_.note_opposition(average.measures);
        }
    }
    if (last_.applied) last_.applied = overlapped.status;  // not earlier, because the counters must follow an outer step
    for (std::size_t slot = 0; overflows && !last_.verdict.samples.empty() && slot < epochs_->account().slots(); ++slot)
        last_.verdict.samples[sample_words::place_of(slot, sample_words::kWhole)] = 0;
    // The samples of a clipped contribution are done, because another attempt would have the same size.
    const bool is_spoiled = rounds_.health().was_outlier() && (!epochs_ || average.outliers.own_scale == 0.0F);
    if (epochs_ && !last_.verdict.attachment.empty()) attachments_.unseen = last_.verdict.attachment;
    answer = adaptive::Applied{last_.verdict, is_spoiled ? Own::outlier : own, last_.average_s, has_erased, overlapped.was_late,
                               weight};
    last_.average_s -= last_.verdict.extra_s;
    return {};
}

// ---- The program's parameters

Status AdaptiveMethod::carry_out(const adaptive::TakeSteps &effect, Answer &answer) {
    const Fragment &fragment = model_.layout().fragments[effect.fragment];
    const double step_s = schedule_.plan().step_s;
    const std::chrono::duration<double> grace(step_s > 0.0 ? 5.0 * kJitterS + 3.0 * step_s : 1.0);
    const Result<bool> is_overlapped = overlap_->take(fragment, grace);
    if (!is_overlapped) return is_overlapped.error();
    const std::size_t first = *is_overlapped
                                  ? fragment.count
                                  : arithmetic().take_steps(fragment, state_.base, rounds_.sync().pseudo_gradient_of(fragment));
    answer = first != fragment.count ? heal(fragment, first) : adaptive::Done{};
    rounds_.health().end_round(effect.fragment);
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::Merge &effect, Answer &answer) {
    using Corrected = OverlappedSync::Corrected;
    if (const auto flawed = overlap_->take_flaw()) {
        answer = heal(model_.layout().fragments[*flawed], kAllFinite);  // its average has reported it
        return {};
    }
    answer = adaptive::Done{};
    for (const Fragment &fragment : model_.layout().fragments) {
        if (!effect.behind[model_.index_of(fragment)]) continue;
        const Result<Corrected> corrected = overlap_->correct(fragment);
        if (!corrected) return corrected.error();
        if (*corrected == Corrected::written) model_.note_written(fragment);
        if (*corrected != Corrected::not_ready) continue;
        // The outer step of a lone member needs no correction, and a correction of zero would round the parameters.
        const float *const base = state_.base + fragment.first;
        if (model_.place().host() && std::equal(base, base + fragment.count, state_.parameters + fragment.first)) continue;
        model_.note_written(fragment);
        const std::size_t first = arithmetic().rebase(fragment, state_.base, state_.parameters);
        if (first == fragment.count) continue;
        answer = heal(fragment, first);
        break;
    }
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::Thaw &, Answer &answer) {
    answer = adaptive::Done{};
    return rounds_.must_thaw() ? rounds_.thaw_parameters() : Status{};
}

Status AdaptiveMethod::carry_out(const adaptive::ShowModel &effect, Answer &answer) {
    adaptive::Done done;
    for (const Fragment &fragment : model_.layout().fragments) {
        float *const own = state_.base + fragment.first;
        if (!effect.unsent[model_.index_of(fragment)] || arithmetic().subtract(fragment, state_.base, own) != fragment.count) {
            reset(fragment);
            done.reset.set(model_.index_of(fragment));
            continue;
        }
        model_.publish(fragment);
        arithmetic().multiply(own, -1.0F, fragment.count);
        static_cast<void>(arithmetic().subtract(fragment, state_.base, own));
        arithmetic().multiply(own, -1.0F, fragment.count);
    }
    // The model of a finish has no attachment. A late program then needs the newest one that it has missed.
    attachments_.taken = effect.attachment.empty() ? attachments_.unseen : effect.attachment;
    attachments_.unseen.clear();
    reporter_.status().events |= PCCL_TRAINER_RUN_MODEL;
    answer = done;
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::Reset &effect, Answer &) {
    for (const Fragment &fragment : model_.layout().fragments) {
        if (effect.fragments[model_.index_of(fragment)]) reset(fragment);
    }
    return {};
}

void AdaptiveMethod::reset(const Fragment &fragment) {
    settle_base();
    model_.publish(fragment);
    arithmetic().load(fragment, state_.base);
}

/// An element of `found` is not finite, and the next step would spread that to all fragments. The next contributions report it.
adaptive::Done AdaptiveMethod::heal(const Fragment &found, std::size_t element) {
    for (const Fragment &fragment : model_.layout().fragments) {
        const std::size_t first = &fragment == &found ? element : rounds_.not_finite_in(fragment);
        if (first != kAllFinite) rounds_.health().set_replaced(model_.index_of(fragment), first);
        reset(fragment);
    }
    return {adaptive::Fragments().set()};
}

Status AdaptiveMethod::carry_out(const adaptive::SkipTo &effect, Answer &) {
    set_clock(effect.step);
    return {};
}

// ---- The other members, and the island

Status AdaptiveMethod::carry_out(const adaptive::Admit &effect, Answer &answer) {
    const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
    overlap_->drop_correction();
    shared_plan_ = schedule_.plan();
    const bool is_alone = run_.world() == 1;
    // A program with epochs needs the whole model only at their ends.
    if (is_alone ? has_held_steps(static_cast<bool>(epochs_)) : shared_plan_.has_had_long_gaps())
        shared_plan_.whole_from = shared_plan_.syncs + kSyncsPerRound;
    if (is_alone && rounds_.sync().source() && collectives_.news().has_ready) run_.drop_question();
    Admission::Outcome result;
    const std::uint64_t own_step = clock();
    PCCL_TRY(rounds_.admit(
        {Admission::Point::between_syncs, epochs_ ? state_.counters.inner_steps : effect.step, !effect.ends, effect.yields},
        result));
    if (schedule_.uncounted_steps() != 0) set_clock(own_step);  // a program never sees a step twice
    if (result.decision == Admission::Decision::regroup)
        PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, result.is_synchronized));
    if (result.is_synchronized) PCCL_TRY(assign_slots());
    if (epochs_) result.step = epochs_->account().clock;
    answer = result;
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::AgreeOnVerdict &effect, Answer &answer) {
    PCCL_TRY(last_.applied);
    std::uint64_t run_step = effect.own.run_step, after_request = effect.own.request_step + 1;  // an island's values are above 0
    auto request = static_cast<std::uint64_t>(effect.own.request);
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::step, run_step));
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::continuation, request));
    if (request != 0 && !effect.is_within_full_sync) PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::step, after_request));
    adaptive::VerdictAgreed agreed{run_step, static_cast<adaptive::Request>(request), after_request - 1};
    if (epochs_) PCCL_TRY(follow_samples(last_.verdict, agreed));
    if (last_.verdict.repeats_batches || (epochs_ && epochs_->repeats_batches())) {
        return refusal(collectives_.leave_file(),
                       "this machine trains on the same batches as a member. Give the run max_steps, and pass your stream as the "
                       "loader or take your files from peer.shards(files). Or give each machine its own data");
    }
    answer = agreed;
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::Agree &effect, Answer &answer) {
    using Topic = IslandConsensus::Topic;
    bool value = effect.value;
    PCCL_TRY(consensus_.any(effect.question == adaptive::Agree::Question::rests ? Topic::turn : Topic::lateness, value));
    answer = adaptive::Agreed{value};
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::Announce &effect, Answer &) {
    announce_sync(effect.sync);
    return {};
}

void AdaptiveMethod::announce_sync(std::uint64_t sync) {
    rounds_.attendance()->arrive(static_cast<Attendance::Round>(sync));
    announced_at_ = now();
}

Status AdaptiveMethod::carry_out(const adaptive::AskAhead &, Answer &) {
    run_.ask_ahead();
    return {};
}

Status AdaptiveMethod::carry_out(const adaptive::CheckInterrupt &, Answer &) {
    return interrupts_.is_raised() ? interruption() : Status{};
}

// ---- Reports

Status AdaptiveMethod::carry_out(const adaptive::ReportPlan &, Answer &) {
    const Plan &plan = schedule_.plan();
    plan_reports_.show_plan(plan);
    PCCL_TRY(suspension_.follow_probe(last_.verdict.rest, plan));
    plan_reports_.show_speed(plan, pace_.step_s());
    return {};
}

/// Each fault has a warning of its own, and most runs end with a few lost steps, so this line is no warning.
Status AdaptiveMethod::carry_out(const adaptive::ReportLoss &effect, Answer &) {
    constexpr std::array kCauses{"their contribution was left out or clipped, or its average has failed",
                                 "its parameters were replaced by the run's",
                                 "it has ended or left the run before their average"};
    if (epochs_) epochs_->lose(effect.last);
    PCCL_LOG_INFO("steps %s to %s of this program are lost, wholly or in part: %s", std::to_string(effect.first).c_str(),
                  std::to_string(effect.last).c_str(), kCauses.at(static_cast<std::size_t>(effect.cause)));
    return {};
}

Status AdaptiveMethod::carry_out(adaptive::Warning effect, Answer &) {
    if (effect == adaptive::Warning::missed_evaluation) {
        reporter_.warn("evaluation", 0, "this program misses an evaluation of the run, because it has made no step for a minute");
    } else {
        pcclLogWarning(
            "the run has ended, so the further steps of this program are discarded. A slower peer skips steps: end its loop "
            "by the run's `inner_steps`, in Python by `peer.done` or `peer.batches()`");
    }
    return {};
}

}  // namespace pccl::train
