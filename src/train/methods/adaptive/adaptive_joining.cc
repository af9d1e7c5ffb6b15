// How an AdaptiveMethod enters the run, makes room for newcomers, and rests (suspension.h).
//
// A lone member *holds* its steps back: while newcomers fetch, and at the start of a run, where they can have its first weights
// already. So the state that they fetch does not change. After the admission, one round of averages brings them those steps.
#include <pccl/extend.h>

#include "train/epochs/epoch_share.h"
#include "train/methods/adaptive/adaptive_method.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kFirstHold = 100, kLongestHold = 250, kFewHeld = 16;  // steps
constexpr double kHolderPauseS = 60.0;  // a sync without the program of the holder has none of its steps

/// An island obeys even an order to save only at a step with a sync.
bool needs_sync(const RunOrder &order, const TrainingReport &report, const IslandConsensus &island) {
    return order.ends_training() || (!island.is_single_process() && order.number > report.order_seen);
}

}  // namespace

Status AdaptiveMethod::enter() {
    for (;;) {
        Status outcome = rounds_.enter();
        if (!outcome && outcome.error().reason == ErrorReason::too_slow && consensus_.is_single_process()) {
            pcclLogWarning((outcome.what() + ". It is suspended until it can help").c_str());
            PCCL_TRY(suspension_.await_end({.is_candidate = true}));
            continue;
        }
        PCCL_TRY(outcome);
        outcome = assign_slots();
        if (outcome) outcome = await_held_steps();
        if (outcome) move_position();
        if (!membership_.joins_again_after(outcome)) return outcome;
        abandon();
    }
}

// ---- A lone member

std::uint64_t AdaptiveMethod::holds_until() const {
    const Plan &plan = schedule_.plan();
    if (run_.world() != 1 || !rounds_.is_open() || !rounds_.sync().source() || run_.has_too_few()) return 0;
    const std::uint64_t length = epochs_ ? epochs_->final_clock(program_.run_steps) : program_.run_steps;
    std::uint64_t until = length != 0 ? std::min(kFirstHold, length / 10) : kFirstHold;
    if (state_.counters.run.outer_steps != 0 || !consensus_.is_single_process()) until = 0;
    if (rounds_.sync().source()->has_followers()) until = plan.step + kLongestHold;
    if (until <= clock()) return 0;
    const RunNews news = collectives_.news();
    // Machines that begin epochs together are admitted together. The first averages would change the state that the rest have.
    const bool admits = news.has_ready && (!epochs_ || clock() >= kFewHeld || !rounds_.sync().source()->has_unready_follower());
    return admits || needs_sync(news.order, reporter_.meter().report(), consensus_) || collectives_.leave_requested() ? 0 : until;
}

bool AdaptiveMethod::has_held_steps(bool ignores_few) const {
    const Plan &plan = schedule_.plan();
    const std::uint64_t unsent = std::ranges::max(schedule_.steps_to_resume(), {}, &adaptive::Steps::count).count;
    return rounds_.sync().source() && (run_.world() == 1 || plan.syncs < plan.whole_from) &&
           unsent > (plan.syncs != 0 || ignores_few ? kFewHeld : 0) + kSyncsPerRound * plan.interval;
}

Status AdaptiveMethod::send_held_steps() {
    bool has_some = has_held_steps();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, has_some));
    return has_some ? evaluate("") : Status{};
}

/// A lone member's outer step only adds its steps. The account of shared epochs has them as open, so they are made again.
void AdaptiveMethod::keep_held_steps() {
    if (!rounds_.is_open() || epochs_ || run_.world() != 1 || schedule_.stage() != Stage::idle || schedule_.is_behind() ||
        !has_held_steps())
        return;
    if (std::ranges::any_of(model_.layout().fragments,
                            [this](const Fragment &one) { return rounds_.not_finite_in(one) != kAllFinite; }))
        return;
    const StateSource::Pause pause(rounds_.sync().source());
    state_.begin_change();
    for (const Fragment &fragment : model_.layout().fragments) {
        arithmetic().load(fragment, state_.parameters);
        arithmetic().load(fragment, state_.base);
    }
    static_cast<void>(arithmetic().wait());  // the caller's next wait reports an error
    state_.counters.run.model_steps = std::max(progress(state_.counters) + 1, epochs_ ? 0 : clock());
    ++state_.counters.run.outer_steps;
    run_.changed();
    rounds_.sync().source()->synchronized(run_.lineage(), state_.counters.run.outer_steps, true);
    reporter_.add_missed_events(PCCL_TRAINER_OUTER_STEP);
    static_cast<void>(run(adaptive::Kept{}));
}

/// Steps from a stale model would be of no use, and a program that joins only to read the model must get the present one.
Status AdaptiveMethod::await_held_steps() {
    const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
    const Plan &plan = schedule_.plan();
    for (bool has_waited = false;; has_waited = true) {
        bool waits = schedule_.stage() != Stage::idle ||
                     (plan.syncs < plan.whole_from && (reporter_.status().events & PCCL_TRAINER_RUN_MODEL) == 0);
        PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, waits));
        if (has_waited) set_clock(std::max(clock(), schedule_.run_step()));
        pace_.call_ends(now(), 0.0);
        if (!waits && has_waited && plan.whole_from == 0 && consensus_.is_single_process())
            pcclLogWarning("this peer begins without the run's last steps, because the member that has made them is late or "
                           "lost. A late member sends them with its next averages");
        if (!waits) return arithmetic().wait();
        if (interrupts_.is_raised()) return interruption();
        if (schedule_.stage() == Stage::idle) await_call(kHolderPauseS + plan.gap_after_s(last_.average_s));
        PCCL_TRY(run(adaptive::Await{}));
    }
}

// ---- Newcomers

/// A budget can put the next sync off for an hour. It can be that of a lost member, and only a sync changes the plan.
bool AdaptiveMethod::is_urged() const {
    const Plan &plan = schedule_.plan();
    if (plan.members < 2) return false;
    if (plan.served_steps != 0 && rounds_.sync().source() && rounds_.sync().source()->are_followers_ready()) return true;
    if (plan.served_steps != 0 && last_.had_followers && !rounds_.sync().has_followers()) return true;
    if (plan.reason != Plan::Reason::budget) return false;
    if (!has_members(plan.members)) return true;
    const RunNews news = collectives_.news();
    return needs_sync(news.order, reporter_.meter().report(), consensus_) || (collectives_.leave_requested() && !news.must_serve);
}

bool AdaptiveMethod::has_members(std::uint64_t count) const {
    std::vector<pcclPeerId_t> members;
    return collectives_.point_to_point()->members(members) && members.size() >= count;
}

void AdaptiveMethod::publish_plan(const Plan &plan) {
    if (!rounds_.sync().source()) return;
    rounds_.sync().source()->publish(
        {.members = static_cast<std::uint32_t>(plan.members),
         .drops_momentum = plan.momentum == Plan::Momentum::dropped ? 1U : 0U,
         .least_bytes_per_s = static_cast<float>(plan.least_link(rounds_.sync().source()->candidates())),
         .average_s = static_cast<float>(plan.settled_average_s())});
}

void AdaptiveMethod::prepare_for_newcomers() {
    if (!rounds_.sync().source() || schedule_.plan().momentum != Plan::Momentum::dropped) return;
    state_.begin_change();
    arithmetic().zero(state_.momentum, state_.size);
}

// ---- Resting

/// No process of an island connects before all have left, because the master removes them together.
Status AdaptiveMethod::rest_and_return() {
    RestTerms terms = suspension_.terms();
    rounds_.attendance()->end();
    collectives_.fetch_calls()->rest();
    const Status left = collectives_.disconnect();
    abandon();
    run_.drop_question();
    PCCL_TRY(consensus_.conclude(left));
    PCCL_TRY(suspension_.await_end(std::move(terms)));
    PCCL_TRY(consensus_.conclude(enter()));
    reporter_.status().events |= PCCL_TRAINER_REJOINED;
    return {};
}

}  // namespace pccl::train
