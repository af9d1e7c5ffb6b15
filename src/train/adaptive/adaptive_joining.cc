// How an AdaptiveTrainer enters the run, makes room for newcomers, and rests (rest.h).
//
// A lone member *holds* its steps back: while newcomers fetch, and at the start of a run, where they can have its first weights
// already. So the state that they fetch does not change. After the admission, one round of averages brings them those steps.
#include <pccl/extend.h>

#include "base/trainer_tags.h"
#include "base/units.h"
#include "train/adaptive/adaptive_trainer.h"
#include "train/epochs/epoch_share.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kFirstHold = 100, kLongestHold = 250, kFewHeld = 16;  // steps
constexpr double kHolderPauseS = 60.0;  // a sync without the program of the holder has none of its steps

/// An island obeys even an order to save only at a step with a sync.
bool needs_sync(const RunOrder &order, const TrainingReport &report, const IslandConsensus &island) {
    return order.ends_training() || (!island.is_single_process() && order.number > report.order_seen);
}

}  // namespace

Status AdaptiveTrainer::enter() {
    for (;;) {
        Status outcome = OuterTrainer::enter();
        if (!outcome && outcome.error().reason == ErrorReason::too_slow && consensus_.is_single_process()) {
            pcclLogWarning((outcome.what() + ". It is suspended until it can help").c_str());
            PCCL_TRY(await_end_of_rest({.is_candidate = true}));
            continue;
        }
        PCCL_TRY(outcome);
        outcome = assign_slots();
        if (outcome) outcome = await_held_steps();
        if (outcome) move_position();
        if (!joins_again_after(outcome)) return outcome;
        abandon();
    }
}

// ---- A lone member

std::uint64_t AdaptiveTrainer::holds_until() const {
    const Plan &plan = schedule_.plan();
    if (membership_->world() != 1 || !sync_ || !sync_->source() || membership_->has_too_few()) return 0;
    const std::uint64_t length = epochs_ ? epochs_->final_clock(run_steps_) : run_steps_;
    std::uint64_t until = length != 0 ? std::min(kFirstHold, length / 10) : kFirstHold;
    if (state_.counters.run.outer_steps != 0 || !consensus_.is_single_process()) until = 0;
    if (sync_->source()->has_followers()) until = plan.step + kLongestHold;
    if (until <= clock()) return 0;
    const RunNews news = collectives_->news();
    // Machines that begin epochs together are admitted together. The first averages would change the state that the rest have.
    const bool admits = news.has_ready && (!epochs_ || clock() >= kFewHeld || !sync_->source()->has_unready_follower());
    return admits || needs_sync(news.order, meter_.report(), consensus_) || collectives_->leave_requested() ? 0 : until;
}

bool AdaptiveTrainer::has_held_steps(bool ignores_few) const {
    const Plan &plan = schedule_.plan();
    const std::uint64_t unsent = std::ranges::max(schedule_.steps_to_resume(), {}, &adaptive::Steps::count).count;
    return sync_->source() && (membership_->world() == 1 || plan.syncs < plan.whole_from) &&
           unsent > (plan.syncs != 0 || ignores_few ? kFewHeld : 0) + kSyncsPerRound * plan.interval;
}

Status AdaptiveTrainer::send_held_steps() {
    bool has_some = has_held_steps();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, has_some));
    return has_some ? evaluate("") : Status{};
}

/// A lone member's outer step only adds its steps. The account of shared epochs has them as open, so they are made again.
void AdaptiveTrainer::keep_held_steps() {
    if (!sync_ || epochs_ || membership_->world() != 1 || schedule_.stage() != Stage::idle || schedule_.is_behind() ||
        !has_held_steps())
        return;
    if (std::ranges::any_of(layout_.fragments, [this](const Fragment &one) { return not_finite_in(one) != kAllFinite; })) return;
    const StateSource::Pause pause(sync_->source());
    for (const Fragment &fragment : layout_.fragments) {
        arithmetic_->load(fragment, state_.parameters);
        arithmetic_->load(fragment, state_.base);
    }
    static_cast<void>(arithmetic_->wait());  // the caller's next wait reports an error
    state_.forget_survey();
    state_.counters.run.model_steps = std::max(progress() + 1, epochs_ ? 0 : clock());
    ++state_.counters.run.outer_steps;
    membership_->changed();
    sync_->source()->synchronized(membership_->lineage(), state_.counters.run.outer_steps, true);
    missed_events_ |= PCCL_TRAINER_OUTER_STEP;
    static_cast<void>(run(adaptive::Kept{}));
}

/// Steps from a stale model would be of no use, and a program that joins only to read the model must get the present one.
Status AdaptiveTrainer::await_held_steps() {
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    const Plan &plan = schedule_.plan();
    for (bool has_waited = false;; has_waited = true) {
        bool waits =
            schedule_.stage() != Stage::idle || (plan.syncs < plan.whole_from && (status_.events & PCCL_TRAINER_RUN_MODEL) == 0);
        PCCL_TRY(consensus_.any(IslandConsensus::Topic::turn, waits));
        if (has_waited) set_clock(std::max(clock(), schedule_.run_step()));
        pace_.call_ends(now(), 0.0);
        if (!waits && has_waited && plan.whole_from == 0 && consensus_.is_single_process())
            pcclLogWarning("this peer begins without the run's last steps, because the member that has made them is late or "
                           "lost. A late member sends them with its next averages");
        if (!waits) return arithmetic_->wait();
        if (interrupted_) return interruption();
        if (schedule_.stage() == Stage::idle) await_call(kHolderPauseS + plan.gap_after_s(average_s_));
        PCCL_TRY(run(adaptive::Await{}));
    }
}

// ---- Newcomers

/// A budget can put the next sync off for an hour. It can be that of a lost member, and only a sync changes the plan.
bool AdaptiveTrainer::is_urged() const {
    const Plan &plan = schedule_.plan();
    if (plan.members < 2) return false;
    if (plan.served_steps != 0 && sync_->source() && sync_->source()->are_followers_ready()) return true;
    if (plan.served_steps != 0 && had_followers_ && !sync_->has_followers()) return true;
    if (plan.reason != Plan::Reason::budget) return false;
    if (!has_members(plan.members)) return true;
    const RunNews news = collectives_->news();
    return needs_sync(news.order, meter_.report(), consensus_) || (collectives_->leave_requested() && !news.must_serve);
}

bool AdaptiveTrainer::has_members(std::uint64_t count) const {
    std::vector<pcclPeerId_t> members;
    return collectives_->point_to_point()->members(members) && members.size() >= count;
}

void AdaptiveTrainer::publish_plan(const Plan &plan) {
    if (!sync_->source()) return;
    sync_->source()->publish({.members = static_cast<std::uint32_t>(plan.members),
                              .drops_momentum = plan.momentum == Plan::Momentum::dropped ? 1U : 0U,
                              .least_bytes_per_s = static_cast<float>(plan.least_link(sync_->source()->candidates())),
                              .average_s = static_cast<float>(plan.settled_average_s())});
}

void AdaptiveTrainer::prepare_for_newcomers() {
    if (!sync_->source() || schedule_.plan().momentum != Plan::Momentum::dropped) return;
    arithmetic_->zero(state_.momentum, state_.size);
    state_.forget_survey();
}

// ---- Resting

/// The groups of an island probe by themselves, and the whole island rests.
Status AdaptiveTrainer::follow_probe() {
    std::uint64_t resting = verdict_.rest ? verdict_.rest->links.slow_members : 0;
    if (config_.min_peers > 1) PCCL_TRY(consensus_.largest(IslandConsensus::Topic::world, resting));
    membership_->excuse(resting);
    if (!verdict_.rest) return {};
    const LinkProbe &probe = *verdict_.rest;
    const LinkMeasures &links = probe.links;
    pcclLogWarning(((probe.is_slow() ? "this machine" : "peer " + std::to_string(probe.slow_peer)) +
                    " is suspended: its link is " +
                    short_number((probe.is_slow() ? probe.own_s : links.slow_s) / std::max(links.others_s, 1e-3)) +
                    " times slower than the others'. It returns when the link has recovered, or if the run gains nothing")
                       .c_str());
    collectives_->show(trainer_tags::kLeftForSlowLink, static_cast<double>(probe.slow_peer));
    if (!probe.is_slow()) return {};
    rest_ = {2 * probe.bytes, std::min(probe.own_s / 3.0, 0.1 + 4.0 * links.others_s),
             [links, plan = schedule_.plan()](double average_s) { return plan.gain_without(links, average_s) > 1.0; }};
    return {};
}

/// No process of an island connects before all have left, because the master removes them together.
Status AdaptiveTrainer::rest_and_return() {
    RestTerms terms = rest_.value_or(RestTerms{});
    attendance_->end();
    collectives_->fetch_calls()->rest();
    const Status left = collectives_->disconnect();
    abandon();
    membership_->drop_question();
    PCCL_TRY(consensus_.conclude(left));
    PCCL_TRY(await_end_of_rest(std::move(terms)));
    PCCL_TRY(consensus_.conclude(enter()));
    status_.events |= PCCL_TRAINER_REJOINED;
    return {};
}

Status AdaptiveTrainer::await_end_of_rest(RestTerms terms) {
    using End = Rest::End;
    constexpr std::array kCauses{"it has lost its connection", "it has been suspended for long", "the run needs it",
                                 "the others gain nothing without it", "its link has recovered, or suffices now"};
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    const OpenWait wait = collectives_->open_wait("the end of its suspension", OpenWaits::Progress::none);
    status_.cannot_help = true;
    show_phase(TrainingReport::Phase::joining);
    const Result<End> own = Rest(*collectives_, interrupted_, std::move(terms), rests_++).await_end();
    PCCL_TRY(consensus_.conclude(interrupted_ ? interruption() : own ? Status{} : own.error()));
    auto end = static_cast<std::uint64_t>(*own);
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::turn, end));
    if (end >= kCauses.size()) {
        const bool is_over = static_cast<End>(end) == End::run_is_over;
        return Error{pcclInvalidUsage,
                     is_over ? "the run has ended while this peer was suspended" : "a request to leave has ended the suspension",
                     ErrorReason::run_finished};
    }
    status_.cannot_help = false;
    pcclLogWarning((std::string("this machine returns, because ") + kCauses.at(end)).c_str());
    return {};
}

}  // namespace pccl::train
