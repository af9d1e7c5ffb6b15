// How an AdaptiveTrainer carries out each effect of train/schedule/adaptive_events.h.
#include <array>

#include <pccl/extend.h>

#include "base/log.h"
#include "base/trainer_tags.h"
#include "base/units.h"
#include "train/adaptive/adaptive_trainer.h"
#include "train/adaptive/sample_words.h"

namespace pccl::train {
namespace {

constexpr double kUselessSpeed = 0.125;
// The rates of a warm-up differ most in its first rounds.
constexpr std::uint64_t kYoungSyncs = std::uint64_t{4} * kSyncsPerRound;
constexpr double kYoungTolerance = 64.0;

}  // namespace

// ---- Averages

adaptive::Steps AdaptiveTrainer::in_common_unit(adaptive::Steps steps) const {
    if (const double samples = schedule_.plan().step_samples; weight_unit_ == WeightUnit::batches && samples > 0.0)
        steps.weight = static_cast<double>(steps.count) * samples;
    return steps;
}

/// A slow site makes fewer steps, so each must count more if its data is to count in full. That shortens the average.
double AdaptiveTrainer::weight_of(const adaptive::Steps &steps) const {
    const Plan &plan = schedule_.plan();
    if (data_weight() == 0.0 || steps.weight == 0.0) return steps.weight * plan.weight_for(pace_.step_s());
    return data_weight() * (plan.step_s > 0.0 ? std::clamp(pace_.step_s() / plan.step_s, 1.0, 1.0 / kUselessSpeed) : 1.0);
}

/// With equal data, an average is at least as long as that of independent noise. Sites with different data pull against each
/// other.
void AdaptiveTrainer::note_opposition(const AverageMeasures &measures) {
    if (!opposition_ || data_weight() != 0.0 || epochs_ || !(measures.peers > 1.2) || !(measures.noise_square > 0.0)) return;
    *opposition_ += (std::max(-1.0, 1.0 - measures.average_square / measures.noise_square) - *opposition_) / 64.0;
    if (*opposition_ < 0.25) return;
    opposition_.reset();
    pcclLogWarning("the peers' steps pull against each other, as with different data at each site. Mix the data if you can. "
                   "Otherwise `different_data=True` of Participant makes a site count by its data instead of its speed");
}

/// On the averager's thread, after the verdict.
StepFactors AdaptiveTrainer::choose_step(std::size_t fragment, const Counters &counters, const RateScale &scale,
                                         AverageMeasures measures) {
    const Plan &plan = verdict_.plan;
    measures.ends_run = verdict_.request != adaptive::Request::none;  // momentum makes the model worse until the next steps
    const RoundTimes times{.step = static_cast<double>(plan.step),
                           .end = static_cast<double>(plan.run_steps),
                           .round = plan.round(),
                           .overlap = plan.overlap(),
                           .others_return = plan.members > 1,
                           .has_short_rounds = true,
                           .has_epochs = epochs_ != nullptr};
    StepFactors factors = scale.is_active()
                              ? auto_rule_.scaled_factors(counters, fragment, measures, times, scale, verdict_.rate_change)
                              : auto_rule_.factors(counters, fragment, measures, times);
    if (data_weight() == 0.0) factors.rate = AutoRule::stretched(scale.stretch(plan.stretch), measures);
    if (plan.served_steps != 0 && plan.momentum == Plan::Momentum::dropped) factors.push = 0.0F;  // newcomers follow without it
    return factors;
}

Status AdaptiveTrainer::carry_out(const adaptive::Launch &effect, Answer &answer) {
    const Clock::Time start = now();
    const std::size_t fragment = effect.fragment, elements = layout_.fragments[fragment].count;
    overlap_->drop_correction();
    Contribution c;
    if (const std::uint32_t bits = schedule_.plan().bits_for(elements, membership_->world()); bits != 32) {
        c.makes_links = schedule_.plan().makes_links(membership_->world());
        c.quantization = {bits == 8 ? pcclInt8 : bits == 4 ? pcclUint4 : pcclUint2, pcclQuantBlockScale};
        c.quantization_block = kAdaptiveBlock;
    }
    c.weighted = c.is_uneven = true;
    if (state_.counters.run.outer_steps < kYoungSyncs) c.tolerance = kYoungTolerance;
    c.steps = effect.steps.count;
    const adaptive::Steps steps = in_common_unit(effect.steps);
    const adaptive::Lag lag = data_weight() == 0.0 ? effect.lag : adaptive::Lag{};  // a site counts by its data alone
    c.weight = lag.share() * weight_of(steps);
    if (lag.averages > 0.0 && c.weight > 0.0) c.least_divisor = c.weight + lag.weight_of_others();
    c.by_program = effect.by_program;
    // Otherwise the fast sites would have the syncs to themselves that fall within a slow site's step.
    const double budget = std::min(config_.max_gb_per_hour, 1e9) * 1e9 / 3600.0;
    const bool is_stepping = seconds_of(start - pace_.next_step_at()) < kJitterS + pace_.step_s();
    if (data_weight() != 0.0 && effect.steps.count == 0 && is_stepping) c.reserved_weight = weight_of({1, 1.0});
    c.average_s = average_s_;
    if (effect.ends) c.stop = own_stop();
    SyncReport report{
        .plan = schedule_.plan(),
        .step = effect.step,
        .step_s = pace_.step_s(),
        .cost = pace_.take_cost(),
        .arithmetic_s = costs_.arithmetic_s,
        .is_late = is_absent(),
        .serves = sync_->has_followers(),
        .follower_bytes_per_s = sync_->source() ? sync_->source()->slowest_follower() : 0.0,
        .request = effect.request,
        .request_step = effect.request_step,
        .attachment = effect.attachment,
        .elements = elements,
        .is_doubted = (schedule_.uncounted_steps() != 0 && effect.steps.count == 0) || (last_weight_ == 0.0 && !epochs_),
        .steps = steps,
        .share = lag.share(),
        .counts_samples = weight_unit_ == WeightUnit::samples,
        .sent_bytes = costs_.sent_bytes,
        .most_bytes_per_s = std::max(budget / 2.0, budget - setup_.directory.value_or(DirectoryFacts{}).bytes_per_s),
        .may_rest = sync_->source() != nullptr};
    if (epochs_) {
        PCCL_TRY(add_samples(effect, report));
        const SampleAccount &account = epochs_->account();
        c.may_jump = !reported_.has_steady_rate.value_or(false) && account.begin() != 0 && account.done() == account.begin();
        if (rate_scale().is_active()) c.parameters = state_.parameters + layout_.fragments[fragment].first;
        c.run_steps = epochs_->final_clock(run_steps_);
    }
    had_followers_ = report.serves;
    c.words = report.words(collectives_->self(), true);
    c.summary_by_tree = epochs_ && schedule_.plan().has_costly_summary(c.words.size() * sizeof(std::uint64_t));
    c.words_if_flawed = report.words(collectives_->self(), false);
    c.conclude = [this, report](const Average &average) -> Status {
        PCCL_TRY(report.decide(*collectives_, average, verdict_));
        publish_plan(verdict_.plan);
        return {};
    };
    c.plan = [this, fragment, counters = state_.counters, scale = rate_scale()](const AverageMeasures &measures) {
        return choose_step(fragment, counters, scale, measures);
    };
    erased_ = {};
    const bool rounds = c.quantization.algorithm != pcclQuantNone && place_.host() && c.weight > 0.0;
    const std::span<const float> sent(sync_->pseudo_gradient_of(layout_.fragments[fragment]), rounds ? elements : 0);
    c.arrived = [this, fragment, sent, weight = static_cast<float>(c.weight)](const Average &average) {
        if (average.outcome && !average.nothing && average.world > 1 && !average.outliers.own)
            erased_.find(layout_.fragments[fragment], sync_->averages()[fragment], sent, weight);
        overlap_->step_ahead(average, erased_);
        has_arrived_ = true;
    };
    overlap_->attach(c);
    has_arrived_ = false;
    sync_->claim(fragment, membership_->world());
    Status outcome = launch(fragment, std::move(c), shared_counters());
    if (outcome)
        answer = adaptive::Launched{start};
    else
        static_cast<void>(overlap_->end());
    return outcome;
}

/// This needs no other process of the island. The status counts no missed round, because a sync does not expect every program.
Status AdaptiveTrainer::carry_out(const adaptive::Apply &, Answer &answer) {
    using Own = adaptive::Applied::Own;
    FragmentSync::Collected collected;
    overlap_->hold();
    applied_ = collect(collected, false);
    const OverlappedSync::Outcome overlapped = overlap_->end();
    if (overlapped.was_late) queues_from_ = steps_made_ + 8 * schedule_.plan().most_steps_ahead();
    const Average &average = collected.average;
    if (average.outcome) average_s_ = average.seconds;
    costs_ = {average.tx_bytes, overlapped.seconds};
    Own own = Own::left_out;
    bool has_erased = false;
    double weight = 0.0;
    bool overflows = average.overflow != kAllFinite;
    if (applied_ && !average.nothing) {
        const std::uint64_t model_steps = std::max(progress() + 1, verdict_.plan.step);
        const auto step = apply(collected.fragment);
        if (!step) applied_ = step.error();
        overflows = !step || !step->is_made;
        if (!overflows) {
            state_.counters.run.model_steps = model_steps;
            weight = average.weight;
            if (!average.own_left_out) own = Own::counted;
            has_erased =
                erased_.keep(sync_->averages()[collected.fragment], state_.base + layout_.fragments[collected.fragment].first);
            note_opposition(average.measures);
        }
    }
    if (applied_) applied_ = overlapped.status;  // not earlier, because the counters must follow an outer step
    for (std::size_t slot = 0; overflows && sample_words::place_of(slot) < verdict_.samples.size(); ++slot)
        verdict_.samples[sample_words::place_of(slot, sample_words::kWhole)] = 0;
    // The samples of a clipped contribution are done, because another attempt would have the same size.
    const bool is_spoiled = health_.was_outlier() && (!epochs_ || average.outliers.own_scale == 0.0F);
    if (epochs_ && !verdict_.attachment.empty()) unseen_attachment_ = verdict_.attachment;
    answer = adaptive::Applied{verdict_, is_spoiled ? Own::outlier : own, average_s_, has_erased, overlapped.was_late, weight};
    average_s_ -= verdict_.extra_s;
    return {};
}

// ---- The program's parameters

Status AdaptiveTrainer::carry_out(const adaptive::TakeSteps &effect, Answer &answer) {
    const Fragment &fragment = layout_.fragments[effect.fragment];
    const double step_s = schedule_.plan().step_s;
    const std::chrono::duration<double> grace(step_s > 0.0 ? 5.0 * kJitterS + 3.0 * step_s : 1.0);
    const Result<bool> is_overlapped = overlap_->take(fragment, grace);
    if (!is_overlapped) return is_overlapped.error();
    const std::size_t first =
        *is_overlapped ? fragment.count : arithmetic_->take_steps(fragment, state_.base, sync_->pseudo_gradient_of(fragment));
    answer = first != fragment.count ? heal(fragment, first) : adaptive::Done{};
    health_.end_round(effect.fragment);
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::Merge &effect, Answer &answer) {
    using Corrected = OverlappedSync::Corrected;
    if (const auto flawed = overlap_->take_flaw()) {
        answer = heal(layout_.fragments[*flawed], kAllFinite);  // its average has reported it
        return {};
    }
    answer = adaptive::Done{};
    for (const Fragment &fragment : layout_.fragments) {
        if (!effect.behind[index_of(fragment)]) continue;
        const Result<Corrected> corrected = overlap_->correct(fragment);
        if (!corrected) return corrected.error();
        if (*corrected == Corrected::written) written_.insert(fragment.first);
        if (*corrected != Corrected::not_ready) continue;
        // The outer step of a lone member needs no correction, and a correction of zero would round the parameters.
        const float *const base = state_.base + fragment.first;
        if (place_.host() && std::equal(base, base + fragment.count, state_.parameters + fragment.first)) continue;
        written_.insert(fragment.first);
        const std::size_t first = arithmetic_->rebase(fragment, state_.base, state_.parameters);
        if (first == fragment.count) continue;
        answer = heal(fragment, first);
        break;
    }
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::Thaw &, Answer &answer) {
    answer = adaptive::Done{};
    return thawing_ != Thawing::never ? thaw_parameters() : Status{};
}

Status AdaptiveTrainer::carry_out(const adaptive::ShowModel &effect, Answer &answer) {
    adaptive::Done done;
    for (const Fragment &fragment : layout_.fragments) {
        float *const own = state_.base + fragment.first;
        if (!effect.unsent[index_of(fragment)] || arithmetic_->subtract(fragment, state_.base, own) != fragment.count) {
            reset(fragment);
            done.reset.set(index_of(fragment));
            continue;
        }
        publish(fragment);
        arithmetic_->multiply(own, -1.0F, fragment.count);
        static_cast<void>(arithmetic_->subtract(fragment, state_.base, own));
        arithmetic_->multiply(own, -1.0F, fragment.count);
    }
    // The model of a finish has no attachment. A late program then needs the newest one that it has missed.
    attachment_ = effect.attachment.empty() ? unseen_attachment_ : effect.attachment;
    unseen_attachment_.clear();
    status_.events |= PCCL_TRAINER_RUN_MODEL;
    answer = done;
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::Reset &effect, Answer &) {
    for (const Fragment &fragment : layout_.fragments) {
        if (effect.fragments[index_of(fragment)]) reset(fragment);
    }
    return {};
}

void AdaptiveTrainer::reset(const Fragment &fragment) {
    settle_base();
    publish(fragment);
    arithmetic_->load(fragment, state_.base);
}

/// An element of `found` is not finite, and the next step would spread that to all fragments. The next contributions report it.
adaptive::Done AdaptiveTrainer::heal(const Fragment &found, std::size_t element) {
    for (const Fragment &fragment : layout_.fragments) {
        const std::size_t first = &fragment == &found ? element : not_finite_in(fragment);
        if (first != kAllFinite) health_.set_replaced(index_of(fragment), first);
        reset(fragment);
    }
    return {adaptive::Fragments().set()};
}

Status AdaptiveTrainer::carry_out(const adaptive::SkipTo &effect, Answer &) {
    set_clock(effect.step);
    return {};
}

// ---- The other members, and the island

Status AdaptiveTrainer::carry_out(const adaptive::Admit &effect, Answer &answer) {
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    overlap_->drop_correction();
    shared_plan_ = schedule_.plan();
    const bool is_alone = membership_->world() == 1;
    // A program with epochs needs the whole model only at their ends.
    if (is_alone ? has_held_steps(epochs_ != nullptr) : shared_plan_.has_had_long_gaps())
        shared_plan_.whole_from = shared_plan_.syncs + kSyncsPerRound;
    if (is_alone && sync_->source() && collectives_->news().has_ready) membership_->drop_question();
    Admission::Outcome result;
    const std::uint64_t own_step = clock();
    PCCL_TRY(
        admit({Admission::Point::between_syncs, epochs_ ? state_.counters.inner_steps : effect.step, !effect.ends, effect.yields},
              result));
    if (schedule_.uncounted_steps() != 0) set_clock(own_step);  // a program never sees a step twice
    if (result.decision == Admission::Decision::regroup)
        PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, result.is_synchronized));
    if (result.is_synchronized) PCCL_TRY(assign_slots());
    if (epochs_) result.step = epochs_->account().clock;
    answer = result;
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::AgreeOnVerdict &effect, Answer &answer) {
    PCCL_TRY(applied_);
    std::uint64_t run_step = effect.own.run_step, after_request = effect.own.request_step + 1;  // an island's values are above 0
    auto request = static_cast<std::uint64_t>(effect.own.request);
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::step, run_step));
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::continuation, request));
    if (request != 0 && !effect.is_within_full_sync) PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::step, after_request));
    adaptive::VerdictAgreed agreed{run_step, static_cast<adaptive::Request>(request), after_request - 1};
    if (epochs_) PCCL_TRY(follow_samples(verdict_, agreed));
    answer = agreed;
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::Agree &effect, Answer &answer) {
    using Topic = IslandConsensus::Topic;
    bool value = effect.value;
    PCCL_TRY(consensus_.any(effect.question == adaptive::Agree::Question::rests ? Topic::turn : Topic::lateness, value));
    answer = adaptive::Agreed{value};
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::Announce &effect, Answer &) {
    announce_sync(effect.sync);
    return {};
}

void AdaptiveTrainer::announce_sync(std::uint64_t sync) {
    attendance_->arrive(static_cast<Attendance::Round>(sync));
    announced_at_ = now();
}

Status AdaptiveTrainer::carry_out(const adaptive::AskAhead &, Answer &) {
    membership_->ask_ahead();
    return {};
}

Status AdaptiveTrainer::carry_out(const adaptive::CheckInterrupt &, Answer &) { return interrupted_ ? interruption() : Status{}; }

// ---- Reports

Status AdaptiveTrainer::carry_out(const adaptive::ReportPlan &, Answer &) {
    const Plan &plan = schedule_.plan();
    const auto round = static_cast<std::uint32_t>(kSyncsPerRound * plan.interval);
    status_.round_steps =
        plan.taken_steps > 1.5 * static_cast<double>(plan.interval) ? static_cast<std::uint32_t>(plan.round()) : round;
    status_.overlap_steps = static_cast<std::uint32_t>(plan.overlap());
    status_.bits = plan.bits_for(layout_.fragments.front().count, plan.members);
    const RateScale scale = rate_scale();
    const Division division = epochs_ ? epochs_->division() : Division{};
    std::string choice = plan.choice_text() + division.choice_text();
    if (short_number(scale.factor()) != "1")
        choice += (division.divisor() > 1.0 ? " and " : ", with ") + short_number(scale.factor()) +
                  " times the program's learning rate";
    const std::string reason = plan.reason_text() + division.reason_text();
    meter_.set_plan(plan.members > 1 ? "R" + choice.substr(1) : "", "The reason: " + reason + ".");
    const auto is_far = [](double one, double other) { return std::max(one, other) >= 1.5 * std::min(one, other); };
    const bool has_new_scale = is_far(scale.factor(), logged_factor_) || is_far(division.divisor(), logged_divisor_);
    if (plan.differs_much(logged_plan_) || (has_logged_plan_ && has_new_scale)) {
        const std::string words = "AutoDiLoCo plans " + choice + ", because " + reason;
        logged_plan_ = plan;
        logged_factor_ = scale.factor();
        logged_divisor_ = division.divisor();
        if (std::exchange(has_logged_plan_, true))
            PCCL_LOG_INFO("%s", words.c_str());
        else
            pcclLogWarning(words.c_str());
        collectives_->show(trainer_tags::kPlannedRound, round);
    }
    PCCL_TRY(follow_probe());
    // A machine must become twice as fast to count as a help again, so that noise does not repeat the warning.
    const bool is_slow = steps_made_ >= steps_at_entry_ + 8 && pace_.step_s() > kJitterS && plan.step_s > 0.0 &&
                         plan.step_s < (status_.cannot_help ? 2 : 1) * kUselessSpeed * pace_.step_s();
    if (std::exchange(status_.cannot_help, is_slow) == status_.cannot_help) return {};
    collectives_->show(trainer_tags::kCannotHelp, status_.cannot_help ? 1.0 : 0.0);
    if (is_slow) {
        pcclLogWarning(("this machine cannot help much: its steps take " + short_number(pace_.step_s()) +
                        " s, and those of the fastest " + short_number(plan.step_s) + " s. Nobody waits for it")
                           .c_str());
    }
    return {};
}

/// Each fault has a warning of its own, and most runs end with a few lost steps, so this line is no warning.
Status AdaptiveTrainer::carry_out(const adaptive::ReportLoss &effect, Answer &) {
    constexpr std::array kCauses{"their contribution was left out or clipped, or its average has failed",
                                 "its parameters were replaced by the run's",
                                 "it has ended or left the run before their average"};
    if (epochs_) epochs_->lose(effect.last);
    PCCL_LOG_INFO("steps %s to %s of this program are lost, wholly or in part: %s", std::to_string(effect.first).c_str(),
                  std::to_string(effect.last).c_str(), kCauses.at(static_cast<std::size_t>(effect.cause)));
    return {};
}

Status AdaptiveTrainer::carry_out(adaptive::Warning effect, Answer &) {
    if (effect == adaptive::Warning::missed_evaluation) {
        warn("evaluation", 0, "this program misses an evaluation of the run, because it has made no step for a minute");
    } else {
        pcclLogWarning(
            "the run has ended, so the further steps of this program are discarded. A slower peer skips steps: end its loop "
            "by the run's `inner_steps`, in Python by `peer.done` or `peer.batches()`");
    }
    return {};
}

}  // namespace pccl::train
