// See train/outer/outer_trainer.h.
#include "train/outer/outer_trainer.h"

#include <algorithm>
#include <utility>

namespace pccl::train {

Status OuterTrainer::open() {
    PCCL_TRY(Trainer::open());
    auto averaging = make_arithmetic(place_, parameters_, nullptr);
    if (!averaging) return averaging.error();
    sync_ = std::make_unique<FragmentSync>(owner_of_syncs(), std::move(*averaging));
    health_ = StateHealth(fragments_of(config_));
    return {};
}

FragmentSync::Owner OuterTrainer::owner_of_syncs() {
    return {config_, *collectives_, parameters_, layout_, state_, *arithmetic_, interrupted_, place_};
}

void OuterTrainer::end_threads() {
    interrupted_ = true;
    if (attendance_) attendance_->end();  // its thread uses the pointer
    attendance_.reset();
    follower_.reset();
    sync_.reset();
}

void OuterTrainer::stop() {
    if (attendance_) attendance_->end();
    sync_->close();
}

Status OuterTrainer::launch(std::size_t fragment, Contribution c, const Counters &shared) {
    if (c.run_steps == 0) c.run_steps = run_steps_;
    c.order = collectives_->news().order;
    c.inner_memory = reported_.inner_memory.value_or(0);
    c.thaws = wants_thaw();
    c.late = is_absent() || c.entering;
    c.not_finite = c.late ? kAllFinite : health_.not_finite();
    c.verify = config_.verify_every != 0 && shared.run.outer_steps % config_.verify_every == 0;
    if (c.verify) status_.digest = c.digest = arithmetic_->digest(state_, shared);
    PCCL_TRY(sync_->launch(fragment, std::move(c), membership_->world()));
    status_.penalty = sync_->penalty();
    return {};
}

Status OuterTrainer::collect(FragmentSync::Collected &collected, bool is_missed) {
    {
        const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
        sync_->await_earliest();
    }
    collected = sync_->collect();
    const Average &average = collected.average;
    const Fragment &fragment = layout_.fragments[collected.fragment];
    status_.tx_bytes += average.tx_bytes + (sync_->source() ? sync_->source()->take_sent_bytes() : 0);
    status_.rx_bytes += average.rx_bytes;
    status_.communicating_s += average.seconds;
    if (!average.outcome) return average.outcome;
    set_world_size(average.world);
    status_.contributors = average.world - std::min(average.entering, average.world);
    status_.late = average.late;
    using Stale = StateHealth::Stale;
    health_.note({average.own_stale ? Stale::this_peer : average.stale ? Stale::others : Stale::nobody, average.diverged});
    note_outliers(fragment, average.outliers);
    note_agreement(average.measures);
    if (average.own_left_out || average.outliers.own) spoil_wanted();
    if (average.stop != Stop::none && average.world <= config_.min_peers && ending_ == Ending::open)
        ending_ = average.stop == Stop::halts ? Ending::is_halted : Ending::is_stopped;
    if (average.order.ends_training()) common_word_ = average.order.word();
    if (average.thaws) thawing_ = average.is_last ? Thawing::at_end : Thawing::at_boundary;
    return note_contributions(fragment, average, is_missed);
}

Result<FragmentSync::OuterStepResult> OuterTrainer::apply(std::size_t fragment, bool may_publish) {
    FragmentSync::OuterStepResult result;
    const Status outcome = sync_->apply(fragment, may_publish && !is_absent(), status_.world_size, result);
    status_.penalty = sync_->penalty();
    if (result.is_made) {
        membership_->changed();
        status_.events |= PCCL_TRAINER_OUTER_STEP;
    }
    PCCL_TRY(outcome);
    if (!result.is_made) PCCL_TRY(note_step_overflow(layout_.fragments[fragment], result.overflow));
    return result;
}

Status OuterTrainer::on_synchronized(const SyncResult &result) {
    const Held held = state_.counters.run.held;
    thawing_ = Thawing::never;  // newcomers have not seen that average, and the next one asks again
    admission_.synchronized(held, method_.is_delayed() && config_.newcomers == pcclNewcomersResync, result.newcomer);
    if (held != Held::average) state_.counters.run.held = Held::nothing;
    if (StateSource *const source = sync_->source())
        source->synchronized(membership_->lineage(), state_.counters.run.outer_steps, result.received || held == Held::average);
    if (result.renews()) {
        sync_->renew();
        if (state_.residual && !result.resumed) arithmetic_->zero(state_.residual, state_.size);
        health_.parameters_renewed();
    }
    PCCL_TRY(restart_schedule(result, held));
    if (!is_absent() && attendance_) attendance_->begin(present_round());
    return {};
}

void OuterTrainer::abandon() {
    if (attendance_) attendance_->end();
    sync_->abandon();
    state_.counters.run.held = Held::nothing;
    thawing_ = Thawing::never;
    admission_.reset();
    participation_.reset();
    health_.reset();
    forget_weight();
}

Status OuterTrainer::complete_state(const Counters &shared) {
    if (thawing_ == Thawing::at_end) PCCL_TRY(thaw_parameters());
    if (config_.verify_every != 0) status_.digest = arithmetic_->digest(state_, shared);
    forget_weight();
    health_.parameters_renewed();
    return {};
}

void OuterTrainer::forget_weight() {
    weight_ = 0.0;
    weight_given_ = false;
}

std::size_t OuterTrainer::not_finite_in(const Fragment &fragment) const {
    const std::size_t first = arithmetic_->first_not_finite(fragment);
    return first == fragment.count ? kAllFinite : first;
}

}  // namespace pccl::train
