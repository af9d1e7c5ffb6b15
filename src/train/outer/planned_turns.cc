// The turns of Schedule::planned: streaming in which no program waits.
//
// The first program that reaches the planned step begins a turn. The others contribute the steps that they have made, or nothing
// if they are late (attendance.h). Each peer applies the average when it has arrived, and launches the next one only after that.
// So the members make the same outer steps in the same order, at different inner steps. A slower one skips to the run's step.
//
// Invariant: the program's parameters are `state_.base` moved by the inner steps that no average contains.
#include <algorithm>

#include <pccl/extend.h>

#include "base/trainer_tags.h"
#include "base/units.h"
#include "device/copy.h"
#include "train/outer/outer_trainer.h"

namespace pccl::train {
namespace {

using Stage = Turns::Stage;
using Lag = Turns::Lag;

constexpr std::uint32_t kPlannedBlock = 128;  // elements for each scale, which so adds a quarter of a bit
constexpr double kUselessSpeed = 0.125;

}  // namespace

bool OuterTrainer::is_turn_due(std::uint64_t step) const {
    return (step >= turns_->plan.next_sync_at && !has_final_model()) || attendance_->is_over(present_round()) ||
           turns_->would_miss_turn(now());
}

/// `called`: the next step must merge. `over`: it can also land the last turn, or launch the next one.
Attendance::Presence OuterTrainer::planned_presence() const {
    const Turns &t = *turns_;
    const std::uint64_t next = state_.counters.inner_steps + 1;
    const bool is_ready = t.stage == Stage::flying ? t.has_arrived || next >= t.launched_step + t.plan.most_steps_ahead()
                                                   : t.stage != Stage::open || is_turn_due(next);
    if (is_ready) return Presence::over;
    return participation_.is_late() || t.lags_behind() || t.run_step > next ? Presence::called : Presence::stepping;
}

Status OuterTrainer::step_by_plan(bool end_round) {
    Turns &t = *turns_;
    const bool is_due = end_round || presence_ >= Presence::called;
    if (is_due && !parameters_.front().place.host()) PCCL_TRY(device::wait_for(parameters_.front().data, config_.stream));
    const Clock::Time start = now();
    t.pace.step_begins(start, is_due);
    ++steps_made_;
    for (Turns::Unsent &unsent : t.unsent)
        unsent = {unsent.steps + 1, unsent.weight + (weight_given_ ? weight_ : 1.0)};
    weight_ = 0.0;
    std::uint64_t &step = state_.counters.inner_steps;
    ++step;
    const double waited_s = status_.blocked_s;
    if (participation_.step(is_due)) PCCL_TRY(participation_.take_missed_outcome());
    if (is_due) {
        PCCL_TRY(end_round ? ask_for_full_round(Wish::model) : take_turn());
        step = std::max(step, t.shown_at == steps_made_ && t.granted == Wish::model ? t.wish_step : t.run_step);
    }
    if (step == t.plan.next_sync_at && has_final_model()) {
        pcclLogWarning(
            "the run has ended, so the further steps of this program are discarded. A slower peer skips steps: end its loop "
            "by the run's `inner_steps`, in Python by `peer.done` or `peer.batches()`");
    }
    const bool is_usual = (status_.events & (PCCL_TRAINER_WORLD_GREW | PCCL_TRAINER_RUN_MODEL)) == 0;
    t.pace.call_ends(now(), !is_usual ? 0.0 : std::max(0.0, seconds_of(now() - start) - (status_.blocked_s - waited_s)));
    return {};
}

Status OuterTrainer::take_turn() {
    Turns &t = *turns_;
    const bool lands = presence_ == Presence::over && t.stage != Stage::open;
    if (lands) PCCL_TRY(land_turn());
    if (t.stage == Stage::holding) return take_model();
    merge_turns();
    bool rests = presence_ != Presence::over;
    if (lands) {
        rests = !is_turn_due(state_.counters.inner_steps) || must_leave();
        PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, rests));
    }
    return rests ? Status{} : begin_turn();
}

/// In place of a program that is late.
Status OuterTrainer::miss_turn() {
    PCCL_TRY(land_turn());
    return turns_->stage == Stage::holding ? Status{} : begin_turn();
}

/// On the attendance's thread, between the program's calls.
void OuterTrainer::tend_turn() {
    Turns &t = *turns_;
    if (t.stage != Stage::flying) return;
    if (t.has_arrived && state_.keeps_survey) {
        static_cast<void>(without_program([this] { return apply_turn(); }));  // `landing` keeps a failure
    } else if (!t.has_arrived && seconds_of(now() - t.announced_at) > 1.0 + 2.0 * t.turn_s() + 2.0 * t.plan.average_s) {
        announce_turn();  // this peer was early, or the member that began the turn was lost
    }
}

/// Calls the other members to the turn in flight, or else to the next one.
void OuterTrainer::announce_turn() {
    attendance_->arrive(static_cast<Attendance::Round>(turns_->plan.syncs - (turns_->stage == Stage::flying ? 1 : 0)));
    turns_->announced_at = now();
}

/// After a synchronization the turn begins again, as it does at the newcomers.
Status OuterTrainer::begin_turn() {
    Turns &t = *turns_;
    t.granted = Wish::none;
    bool synchronized = false;
    PCCL_TRY(admit_between_turns(synchronized));
    if (synchronized) return {};
    if (state_.counters.inner_steps >= t.plan.next_sync_at && !attendance_->is_over(present_round())) announce_turn();
    PCCL_TRY(launch_turn());
    membership_->ask_ahead();
    return {};
}

Status OuterTrainer::launch_turn() {
    Turns &t = *turns_;
    const std::size_t index = t.plan.syncs++ % layout_.fragments.size();
    const Fragment &fragment = layout_.fragments[index];
    claim_average(index);
    t.sent = {};
    if (!is_absent()) {
        const std::size_t first = arithmetic_->take_steps(fragment, state_.base, pseudo_gradient_of(fragment));
        if (first != fragment.count) heal_turns(fragment, first);
        health_.end_round(index);
        t.sent = std::exchange(t.unsent.at(index), {});
    }
    t.launched_step = std::max(state_.counters.inner_steps, t.run_step);
    t.launched_at = t.announced_at = now();
    t.has_arrived = false;
    PCCL_TRY(launch(index));
    t.stage = Stage::flying;
    return {};
}

/// The parts of a contribution that come from the plan.
void OuterTrainer::plan_contribution(Contribution &c, std::size_t index) {
    Turns &t = *turns_;
    if (const std::uint32_t bits = t.plan.bits_for(c.count); bits != 32) {
        c.quantization = {bits == 8 ? pcclInt8 : bits == 4 ? pcclUint4 : pcclUint2, pcclQuantBlockScale};
        c.quantization_block = kPlannedBlock;
    }
    c.is_uneven = true;
    c.steps = t.sent.steps;
    c.weight = t.sent.weight;
    c.stops = t.wish == Wish::end && ending_ == Ending::stops_run;
    const TurnReport report{.plan = t.plan,
                            .step = t.launched_step,
                            .step_s = t.pace.step_s(),
                            .cost = t.pace.take_cost(),
                            .is_late = is_absent(),
                            .serves = source_ && source_->has_followers(),
                            .wish = std::max(t.wish, t.granted),
                            .wish_step = t.wish != Wish::none ? state_.counters.inner_steps : kNoWishStep,
                            .attachment = t.granted == Wish::none ? t.offered : "",
                            .elements = c.count};
    c.words = report.words(collectives_->self());
    c.conclude = [this, &t, report](const Average &average) { return report.decide(*collectives_, average, t.verdict); };
    c.plan = [this, &t, index, counters = state_.counters](AverageMeasures measures) {
        const Plan &plan = t.verdict.plan;
        measures.ends_run = t.verdict.wish != Wish::none;  // a push makes the model worse until the next steps have answered it
        const RoundTimes times{static_cast<double>(plan.step), static_cast<double>(plan.run_steps), plan.round(), plan.overlap(),
                               plan.members > 1};
        return auto_rule_.factors(counters, index, measures, times);
    };
    c.arrived = [&t, tell_source = std::move(c.arrived)](const Average &average) {
        if (tell_source) tell_source(average);
        t.has_arrived = true;
    };
}

/// Waits for the average in flight, and makes its outer step. This needs no other process of the island.
Status OuterTrainer::apply_turn() {
    Turns &t = *turns_;
    if (!t.has_arrived) announce_turn();
    const std::size_t index = flights_.front().fragment;
    bool has_average = false;
    t.stage = Stage::landed;
    t.landing = collect(has_average);
    if (t.landing && has_average) t.landing = apply(layout_.fragments[index]);
    t.fall_behind(index);
    if (health_.was_outlier()) t.lags.at(index) = Lag::spoiled;
    t.arrived_at = t.launched_at + duration_of(average_s_);
    average_s_ -= t.verdict.extra_s;
    return t.landing;
}

/// Follows the verdict of the last turn. The groups of an island can differ in it, because another island was lost.
Status OuterTrainer::settle_turn() {
    Turns &t = *turns_;
    PCCL_TRY(t.stage == Stage::flying ? apply_turn() : t.landing);
    t.stage = Stage::open;
    t.plan = t.verdict.plan;
    t.run_step = std::max(t.run_step, t.plan.step);
    auto wish = static_cast<std::uint64_t>(t.verdict.wish);
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::step, t.run_step));
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::continuation, wish));
    t.granted = static_cast<Wish>(wish);
    report_plan();
    return {};
}

/// Afterwards the stage is `open` or `holding`.
Status OuterTrainer::land_turn() {
    if (turns_->stage == Stage::open || turns_->stage == Stage::holding) return {};
    PCCL_TRY(settle_turn());
    return turns_->granted == Wish::none ? Status{} : complete_full_round();
}

void OuterTrainer::report_plan() {
    Turns &t = *turns_;
    const std::size_t elements = layout_.fragments.front().count;
    const auto round = static_cast<std::uint32_t>(kSyncsPerRound * t.plan.interval);
    status_.round_steps = round;
    status_.overlap_steps = static_cast<std::uint32_t>(t.plan.overlap());
    status_.bits = t.plan.bits_for(elements);
    if (t.plan.differs_much(t.logged)) {
        pcclLogWarning((t.logged = t.plan).words(elements).c_str());
        collectives_->show(trainer_tags::kPlannedRound, round);
    }
    if (t.verdict.dropped) {
        const LinkProbe &probe = *t.verdict.dropped;
        const std::string who = probe.is_slow ? "this machine" : "peer " + std::to_string(probe.slow_peer);
        pcclLogWarning((who + " cannot help, and leaves the run: its link is " +
                        short_number(probe.links.slow_s / std::max(probe.links.others_s, 1e-3)) +
                        " times slower than the others', so the run reaches its model sooner without it")
                           .c_str());
        collectives_->show(trainer_tags::kLeftForSlowLink, static_cast<double>(probe.slow_peer));
        if (probe.is_slow) ending_ = Ending::gives_way;
    }
    // A machine must become twice as fast to count as a help again, so that noise does not repeat the warning.
    const bool is_slow = steps_made_ >= 8 && t.plan.step_s < (status_.cannot_help ? 2 : 1) * kUselessSpeed * t.pace.step_s();
    if (std::exchange(status_.cannot_help, is_slow || must_leave()) == status_.cannot_help) return;
    collectives_->show(trainer_tags::kCannotHelp, status_.cannot_help ? 1.0 : 0.0);
    if (is_slow) {
        pcclLogWarning(("this machine cannot help much: its steps take " + short_number(t.pace.step_s()) +
                        " s, and those of the fastest " + short_number(t.plan.step_s) + " s. Nobody waits for it")
                           .c_str());
    }
}

/// Gives the program's parameters the outer steps that they lack.
void OuterTrainer::merge_turns() {
    for (const Fragment &fragment : layout_.fragments) {
        const Lag lag = std::exchange(turns_->lags.at(index_of(fragment)), Lag::none);
        if (lag == Lag::spoiled) renew(fragment);
        if (lag != Lag::behind) continue;
        const std::size_t first = arithmetic_->rebase(fragment, state_.base, state_.parameters);
        if (first != fragment.count) heal_turns(fragment, first);
    }
}

/// The program's parameters become the outer ones, and lose their own steps.
void OuterTrainer::renew(const Fragment &fragment) {
    publish(fragment);
    arithmetic_->load(fragment, state_.base);
    turns_->unsent.at(index_of(fragment)) = {};
    turns_->lags.at(index_of(fragment)) = Lag::none;
}

/// An element of `found` is not finite. The next contributions report that.
void OuterTrainer::heal_turns(const Fragment &found, std::size_t element) {
    for (const Fragment &fragment : layout_.fragments) {
        const std::size_t first = &fragment == &found ? element : not_finite_in(fragment);
        if (first != kAllFinite) health_.set_replaced(index_of(fragment), first);
        renew(fragment);
    }
}

}  // namespace pccl::train
