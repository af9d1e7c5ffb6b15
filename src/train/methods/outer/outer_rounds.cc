// See train/methods/outer/outer_rounds.h.
#include "train/methods/outer/outer_rounds.h"

#include <algorithm>
#include <utility>

namespace pccl::train {

OuterRounds::OuterRounds(const Uses &uses, ScheduleHooks &schedule)
    : config_(uses.config), collectives_(uses.collectives), interrupts_(uses.interrupts), consensus_(uses.consensus),
      program_(uses.program), stop_(uses.stop), participation_(uses.participation), model_(uses.model),
      definition_(uses.definition), tensors_(uses.tensors), safeguard_(uses.safeguard), run_(uses.run), reporter_(uses.reporter),
      thawer_(uses.thawer), membership_(uses.membership), schedule_(schedule) {}

Status OuterRounds::open() {
    auto averaging = make_arithmetic(model_.place(), model_.parameters(), nullptr);
    if (!averaging) return averaging.error();
    sync_ = std::make_unique<FragmentSync>(owner_of_syncs(), std::move(*averaging));
    health_ = StateHealth(fragments_of(config_));
    return {};
}

FragmentSync::Owner OuterRounds::owner_of_syncs() {
    return {config_, collectives_,        model_.parameters(), model_.layout(),
            state_,  model_.arithmetic(), interrupts_.flag(),  model_.place()};
}

void OuterRounds::end_threads() {
    interrupts_.raise();
    if (attendance_) attendance_->end();  // its thread uses the pointer
    attendance_.reset();
    follower_.reset();
    sync_.reset();
}

void OuterRounds::stop() {
    if (attendance_) attendance_->end();
    sync_->close();
}

Status OuterRounds::launch(std::size_t fragment, Contribution c, const Counters &shared) {
    if (c.run_steps == 0) c.run_steps = program_.run_steps;
    c.order = collectives_.news().order;
    c.inner_memory = program_.reported.inner_memory.value_or(0);
    c.thaws = thawer_.wants_thaw();
    c.late = participation_.is_absent() || c.entering;
    c.not_finite = c.late ? kAllFinite : health_.not_finite();
    c.verify = config_.verify_every != 0 && shared.run.outer_steps % config_.verify_every == 0;
    if (c.verify && c.await_values && !model_.place().host())  // The program must not wait for its GPU.
        sync_->digest_later(c, shared);
    else if (c.verify)
        status_.digest = c.digest = model_.arithmetic().digest(state_, shared);
    PCCL_TRY(sync_->launch(fragment, std::move(c), run_.world()));
    status_.penalty = sync_->penalty();
    return {};
}

Status OuterRounds::collect(FragmentSync::Collected &collected, bool is_missed) {
    {
        const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
        sync_->await_earliest();
    }
    collected = sync_->collect();
    if (collected.digest) status_.digest = *collected.digest;
    const Average &average = collected.average;
    const Fragment &fragment = model_.layout().fragments[collected.fragment];
    status_.tx_bytes += average.tx_bytes + (sync_->source() ? sync_->source()->take_sent_bytes() : 0);
    status_.rx_bytes += average.rx_bytes;
    status_.communicating_s += average.seconds;
    if (!average.outcome) return average.outcome;
    membership_.set_world_size(average.world);
    status_.contributors = average.world - std::min(average.entering, average.world);
    status_.late = average.late;
    using Stale = StateHealth::Stale;
    health_.note({average.own_stale ? Stale::this_peer : average.stale ? Stale::others : Stale::nobody, average.diverged});
    health_.set_outlier(average.outliers.own);
    faults_.note_outliers(fragment, average.outliers);
    faults_.note_agreement(auto_rule_, average.measures);
    if (average.own_left_out || average.outliers.own) thawer_.spoil_wanted();
    if (average.world <= config_.min_peers) stop_.follow(average.stop);
    if (average.order.ends_training()) stop_.set_common_order(average.order.word());
    if (average.thaws) thawing_ = average.is_last ? Thawing::at_end : Thawing::at_boundary;
    return faults_.note_contributions(fragment, average, is_missed);
}

Result<FragmentSync::OuterStepResult> OuterRounds::apply(std::size_t fragment, bool may_publish) {
    FragmentSync::OuterStepResult result;
    const Status outcome = sync_->apply(fragment, may_publish && !participation_.is_absent(), status_.world_size, result);
    status_.penalty = sync_->penalty();
    if (result.is_made) {
        run_.changed();
        status_.events |= PCCL_TRAINER_OUTER_STEP;
    }
    PCCL_TRY(outcome);
    if (!result.is_made) PCCL_TRY(faults_.note_step_overflow(model_.layout().fragments[fragment], result.overflow));
    return result;
}

Status OuterRounds::on_synchronized(const SyncResult &result) {
    const Held held = state_.counters.run.held;
    thawing_ = Thawing::never;  // newcomers have not seen that average, and the next one asks again
    admission_.synchronized(held, traits_.is_delayed() && config_.newcomers == pcclNewcomersResync, result.newcomer);
    if (held != Held::average) state_.counters.run.held = Held::nothing;
    if (StateSource *const source = sync_->source())
        source->synchronized(run_.lineage(), state_.counters.run.outer_steps, result.received || held == Held::average);
    if (result.renews()) {
        sync_->renew();
        if (state_.residual && !result.resumed) model_.arithmetic().zero(state_.residual, state_.size);
        health_.parameters_renewed();
    }
    PCCL_TRY(schedule_.restart_schedule(result, held));
    if (!participation_.is_absent() && attendance_) attendance_->begin(schedule_.present_round());
    return {};
}

void OuterRounds::abandon() {
    if (attendance_) attendance_->end();
    sync_->abandon();
    state_.counters.run.held = Held::nothing;
    thawing_ = Thawing::never;
    admission_.reset();
    participation_.reset();
    health_.reset();
    forget_weight();
}

Status OuterRounds::complete_state(const Counters &shared) {
    if (thawing_ == Thawing::at_end) PCCL_TRY(thaw_parameters());
    if (config_.verify_every != 0) status_.digest = model_.arithmetic().digest(state_, shared);
    forget_weight();
    health_.parameters_renewed();
    return {};
}

void OuterRounds::forget_weight() {
    program_.weight = 0.0;
    program_.weight_given = false;
}

std::size_t OuterRounds::not_finite_in(const Fragment &fragment) const {
    const std::size_t first = model_.arithmetic().first_not_finite(fragment);
    return first == fragment.count ? kAllFinite : first;
}

}  // namespace pccl::train
