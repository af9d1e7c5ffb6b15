// See train/schedule/fixed_schedule.h. The functions are in the order of a round.
#include "train/schedule/fixed_schedule.h"

#include <algorithm>
#include <limits>
#include <utility>

namespace pccl::train::fixed {
namespace {

using Point = Admission::Point;
using Waits = AskForEnd::Waits;

constexpr std::uint64_t kLookEvery = 4, kYoungSteps = 128;
/// A newcomer may lack this many steps of a round, and waits for an outer step that is this near.
constexpr std::uint64_t kFewSteps = 8;

}  // namespace

FixedSchedule::FixedSchedule(const pcclTrainerConfig_t &config, Counters &counters)
    : config_(config), method_(traits_of(config)), auto_rule_(config), fragments_(fragments_of(config)),
      shares_memory_(buffers_of(config).one_fragment), counters_(counters),
      rounds_(config, fragments_, method_.is_delayed(), counters), contributed_at_(fragments_) {}

// ---- Calls

void FixedSchedule::on(const InnerStep &in) {
    begin_call(Call::step);
    ++round_steps_;
    ++steps_made_;
    if (in.is_late) return end_call();
    const std::uint64_t next = counters_.inner_steps + 1;
    target_ = in.ends_round || seconds_left_in_round(now_) <= 0.0 ? rounds_.end(next) : next;
    count_to_target();
}

void FixedSchedule::on(const GraceExpired &) {
    begin_call(Call::background_round);
    skip_to_end_of_round();
}

/// The peer makes the syncs that come next, without inner steps between them, until each fragment has its last steps. Up to its
/// last average it makes the calls of a member that continues, so the others need not know that it ends.
void FixedSchedule::on(const Finish &in) {
    begin_call(Call::finish);
    final_step_ = counters_.inner_steps;
    for (std::size_t i = 0; i < fragments_ && in.has_last_round && final_step_ != quiet_at_; ++i) {
        if (rounds_.adapts() ? round_steps_ != 0 && !in.is_late : !rounds_.begins(i, final_step_)) ++last_launches_;
    }
    if (last_launches_ == 0) return continue_finish();
    target_ = rounds_.end(final_step_ + 1) - 1;
    count_to_target();
}

/// A program that counts whole rounds from an admission within one passes the run's end by the steps that it had missed. Those
/// reach no sync, and a last average of them would give it a model of its own.
void FixedSchedule::continue_finish() {
    stage_ = Stage::idle;
    if (has_whole_rounds(final_step_) && last_launches_ <= 1)
        return emit(Stage::asking_for_end,
                    AskForEnd{final_step_ - admitted_at_, last_launches_ == 0 ? Waits::for_news : Waits::not_at_all});
    last_launches_ == 0 ? end_call() : emit(Stage::beginning_last_round, BeginLastRound{});
}

/// The members can take long to finish. The last average ends only when they have left or take part, so the question follows it
/// too.
void FixedSchedule::on(const EndKnown &in) {
    const bool is_launched = stage_ == Stage::asking_for_end_again;
    PCCL_ASSERT(is_launched || stage_ == Stage::asking_for_end);
    if (!in.has_ended && !is_launched && last_launches_ != 0) return emit(Stage::beginning_last_round, BeginLastRound{});
    if (in.has_ended) final_step_ -= admitted_at_;
    admitted_at_ = 0;
    if (is_launched) pending_.back().is_dropped = in.has_ended;
    is_launched ? end_sync() : end_call();
}

void FixedSchedule::on(const Enter &) {
    begin_call(Call::entry);
    choose_fragment() ? launch() : end_sync();
}

// ---- A round

/// Peers that start together must not wait for the end of the first round. With a quorum, the members are not at one step.
bool FixedSchedule::looks_for_newcomers_at(std::uint64_t step) const {
    return config_.quorum == 0 && step != 0 && step <= kYoungSteps && step % kLookEvery == 0 &&
           step + kFewSteps <= config_.sync_every / fragments_;
}

/// Without them, newcomers would begin without the members' steps, and would dilute many of them.
bool FixedSchedule::has_extra_syncs_at(std::uint64_t step) const { return looks_for_newcomers_at(step) && step > kFewSteps; }

void FixedSchedule::count_to_target() {
    stage_ = Stage::idle;
    std::uint64_t &step = counters_.inner_steps;
    while (step < std::min(target_, kYoungSteps)) {
        if (looks_for_newcomers_at(++step))
            return emit(Stage::looking_for_newcomers, Admit{Point::within_round, call_ != Call::finish});
    }
    step = target_;
    call_ == Call::finish ? continue_finish() : apply_due();
}

void FixedSchedule::make_extra_syncs() {
    if (extra_syncs_ == 0) return emit(Stage::admitting_within_round, Admit{Point::as_decided});
    stage_ = Stage::idle;
    fragment_ = fragments_ - extra_syncs_;
    begin_sync();
}

/// The digest contains the step, and the members that make all steps have this one.
void FixedSchedule::skip_to_end_of_round() {
    counters_.inner_steps = rounds_.end(counters_.inner_steps + 1);
    apply_due();
}

/// EndDelayedRound applies an average that is a whole round late.
bool FixedSchedule::is_applied_by(std::uint64_t step) const {
    if (pending_.empty() || pending_.front().apply_at > step) return false;
    return !method_.is_delayed() || (auto_rule_.adapts_delay() && !rounds_.begins(pending_.front().apply_at));
}

/// The question for the next sync is asked halfway between two syncs, so that inner steps hide its round trip. Any time would be
/// correct: only the order of questions matters.
void FixedSchedule::apply_due() {
    if (is_applied_by(counters_.inner_steps)) return emit(Stage::applying_due, Apply{});
    const std::uint64_t ahead = rounds_.length() / fragments_ / 2;
    if (call_ == Call::step && ahead != 0 && rounds_.begins(counters_.inner_steps + ahead))
        return emit(Stage::asking_ahead, AskAhead{});
    begin_sync();
}

/// No two fragments begin after the same step.
bool FixedSchedule::choose_fragment() {
    for (fragment_ = 0; fragment_ < fragments_; ++fragment_) {
        if (rounds_.begins(fragment_, counters_.inner_steps)) return true;
    }
    return false;
}

void FixedSchedule::begin_sync() {
    if (extra_syncs_ == 0 && !choose_fragment()) return end_call();
    method_.is_delayed() ? emit(Stage::making_room, EndDelayedRound{}) : make_room();
}

/// A checkpoint with a longer overlap can have left an average in the memory that all fragments share.
void FixedSchedule::make_room() {
    if (!pending_.empty() && shares_memory_) return emit(Stage::making_room, Apply{});
    if (extra_syncs_ != 0) return launch();
    emit(Stage::admitting_before_launch, Admit{Point::before_launch, call_ != Call::finish});
}

void FixedSchedule::launch() {
    emit(Stage::launching, Launch{.fragment = fragment_,
                                  .steps = std::max(round_steps_, steps_made_ - contributed_at_[fragment_]),
                                  .enters = call_ == Call::entry,
                                  .is_very_last = last_launches_ == 1});
}

void FixedSchedule::on(const Launched &in) {
    PCCL_ASSERT(stage_ == Stage::launching);
    const std::uint32_t delay = method_.is_overlapped() ? config_.overlap_steps : auto_rule_.short_delay(counters_);
    pending_.push_back({fragment_, counters_.inner_steps + delay, in.contributed});
    round_start_ = now_;
    if (in.contributed) {
        contributed_at_[fragment_] = steps_made_;
        round_steps_ = 0;
    }
    if (last_launches_ != 1 || !has_whole_rounds(final_step_)) return end_sync();
    emit(Stage::asking_for_end_again, AskForEnd{final_step_ - admitted_at_, Waits::for_average});
}

void FixedSchedule::on(const Collected &in) {
    PCCL_ASSERT(!pending_.empty());
    pending_.pop_front();
    rounds_.adapt(in.average_s, in.step_s);
    if (in.members > 1) auto_rule_.adapt_delay(counters_, in.average_s, in.step_s);
}

void FixedSchedule::end_sync() {
    if (!method_.is_delayed() && is_applied_by(counters_.inner_steps)) return emit(Stage::applying_at_once, Apply{});
    if (extra_syncs_ != 0) {
        --extra_syncs_;
        ++counters_.run.extra_syncs;
        return make_extra_syncs();
    }
    rounds_.begun();
    if (call_ != Call::finish) return emit(Stage::admitting_after_launch, Admit{});
    --last_launches_ == 0 ? end_call() : emit(Stage::awaiting_others, AwaitOthers{});
}

/// Members that continue can admit newcomers between two last rounds, which needs this peer. Otherwise newcomers keep waiting.
void FixedSchedule::on(const OthersKnown &in) {
    PCCL_ASSERT(stage_ == Stage::awaiting_others);
    in.anyone_continues ? emit(Stage::admitting_after_launch, Admit{}) : after_sync();
}

void FixedSchedule::after_sync() { call_ == Call::finish ? continue_finish() : end_call(); }

// ---- Joining and leaving

void FixedSchedule::on(const Synchronized &in) {
    using Role = Synchronized::Role;
    PCCL_ASSERT(pending_.empty());
    round_start_ = now_;
    if ((in.begins_run || has_extra_syncs_at(counters_.inner_steps)) && !in.resumes_round) quiet_at_ = counters_.inner_steps;
    if (in.role != Role::member) std::ranges::fill(contributed_at_, steps_made_);
    if (in.role != Role::newcomer) return;
    round_steps_ = 0;
    admitted_at_ = !in.begins_run && looks_for_newcomers_at(counters_.inner_steps) ? counters_.inner_steps : 0;
}

void FixedSchedule::on(const Resumed &in) {
    PCCL_ASSERT(call_ == Call::none);
    round_steps_ = in.round_steps;
    quiet_at_ = in.quiet_at;
}

void FixedSchedule::on(const Restored &in) {
    PCCL_ASSERT(pending_.empty());
    pending_ = in.pending;
    std::ranges::sort(pending_, {}, [](const PendingAverage &one) { return std::pair(one.apply_at, one.fragment); });
}

void FixedSchedule::on(const Left &) {
    PCCL_ASSERT(call_ == Call::none);
    pending_.clear();
    admitted_at_ = 0;
}

/// An exact checkpoint of this state has no open round.
void FixedSchedule::on(const Concluded &) {
    PCCL_ASSERT(call_ == Call::none && pending_.empty());
    quiet_at_ = counters_.inner_steps;
    round_steps_ = 0;
    std::ranges::fill(contributed_at_, steps_made_);
}

// ---- Questions

bool FixedSchedule::is_next_step_due() const {
    const std::uint64_t next = counters_.inner_steps + 1;
    return config_.round_ms != 0 || is_applied_by(next) || rounds_.begins(next) || looks_for_newcomers_at(next);
}

bool FixedSchedule::is_between_rounds() const {
    const bool is_due_within_rounds = config_.quorum != 0 || config_.round_ms != 0 || auto_rule_.adapts_delay();
    return (!is_due_within_rounds && !looks_for_newcomers_at(counters_.inner_steps)) || round_steps_ == 0;
}

double FixedSchedule::seconds_left_in_round(Clock::Time now) const {
    if (config_.round_ms == 0) return std::numeric_limits<double>::infinity();
    return seconds_of(std::chrono::milliseconds(config_.round_ms) - (now - round_start_));
}

// ---- Transitions

void FixedSchedule::step(Clock::Time now, const Input &input, Effects &effects) {
    now_ = now;
    effects_ = &effects;
    std::visit([this](const auto &in) { on(in); }, input);
    effects_ = nullptr;
    PCCL_ASSERT((call_ == Call::none) == (stage_ == Stage::idle));
}

void FixedSchedule::on(const Done &) {
    switch (stage_) {
    case Stage::beginning_last_round: return skip_to_end_of_round();
    case Stage::applying_due: return apply_due();
    case Stage::asking_ahead: return begin_sync();
    case Stage::making_room: return make_room();
    default: PCCL_ASSERT(stage_ == Stage::applying_at_once); return end_sync();
    }
}

void FixedSchedule::on(const Admitted &in) {
    switch (stage_) {
    case Stage::looking_for_newcomers:
        if (in.decision != Admission::Decision::regroup) return count_to_target();
        extra_syncs_ = has_extra_syncs_at(counters_.inner_steps) ? fragments_ : 0;
        return make_extra_syncs();
    case Stage::admitting_within_round: return count_to_target();
    case Stage::admitting_before_launch: return launch();
    default: PCCL_ASSERT(stage_ == Stage::admitting_after_launch); return after_sync();
    }
}

void FixedSchedule::on(const Failed &) { end_call(); }

void FixedSchedule::begin_call(Call call) {
    PCCL_ASSERT(call_ == Call::none);
    call_ = call;
}

void FixedSchedule::end_call() {
    if (std::exchange(call_, Call::none) == Call::finish) counters_.inner_steps = final_step_;
    stage_ = Stage::idle;
    last_launches_ = extra_syncs_ = 0;
}

/// A sync passes its stages in order. A further one in the same call begins at `idle`.
void FixedSchedule::emit(Stage stage, Effect effect) {
    PCCL_ASSERT(call_ != Call::none && stage >= stage_);
    stage_ = stage;
    effects_->push_back(effect);
}

}  // namespace pccl::train::fixed
