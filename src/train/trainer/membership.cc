// See train/trainer/membership.h.
#include "train/trainer/membership.h"

#include <chrono>

#include <pccl/extend.h>

#include "base/arguments.h"
#include "train/program/introductions.h"

namespace pccl::train {
namespace {

constexpr std::chrono::seconds kClaimEvery{1};

}  // namespace

Status Membership::enter() {
    const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
    reporter_.show_phase(TrainingReport::Phase::joining);
    const std::string unusable = model_.not_finite_in_state();
    PCCL_TRY(model_.arithmetic().wait());
    if (!unusable.empty()) {
        pcclLogWarning(
            (unusable + " is infinite or not a number. This peer receives the run's state and does not send its own").c_str());
    }
    tensors_.prepare();
    step_before_join_ = model_.state().counters.inner_steps;
    const Lineage loaded = run_.lineage();
    OwnState unequal;
    std::uint64_t offered = 0;
    if (const OwnState *exact = checkpoints_.exact()) PCCL_TRY(checkpointer_.prepare_resumption(*exact, unequal, offered));
    SyncResult result;
    Status outcome = shared_state_.join_guarded(result, unusable.empty());
    if (outcome.code() == pcclNoSharedStateAvailable && !unusable.empty()) {
        return invalid("no member has finite initial parameters: at this peer " + unusable +
                       " is infinite or not a number. Initialize the parameters, or load another checkpoint");
    }
    if (outcome.code() == pcclInvalidUsage) return explain_refusal(outcome.error(), shared_state_.shared_state());
    PCCL_TRY(outcome);
    life_.enter();
    stop_.set_common_order(0);
    program_.steps_at_entry = program_.steps_made;
    reporter_.meter().joined(collectives_.clock().now(), reporter_.current_status(), model_.layout().fragments.size());
    const bool is_own_run = loaded.id == run_.lineage().id && loaded.rollbacks == run_.lineage().rollbacks;
    if (checkpoints_.is_loaded() && (is_own_run || !result.received) && step_before_join_ <= model_.inner_progress())
        reporter_.meter().checkpoint(collectives_.clock().now(), TrainingReport::Checkpoint::loaded, step_before_join_);
    reporter_.show_progress();
    result.resumed = checkpoints_.is_loaded() && !result.received;
    const std::optional<OwnState> own = checkpoints_.forget();
    if (own) {  // received bytes prove nothing here: the first peers of a run also exchange tensors that may differ
        result.resumed = model_.arithmetic().digest(model_.state(), model_.state().counters) == offered;
        result.own = result.resumed ? &*own : nullptr;
    }
    PCCL_TRY(record_sync(result));
    PCCL_TRY(result.own ? checkpointer_.complete_resumption(*result.own, unequal) : model_.arithmetic().wait());
    return check_parts_agree();
}

/// Each group of an island elects its part of the model by itself.
Status Membership::check_parts_agree() {
    const std::uint64_t own = model_.state().counters.inner_steps;
    std::uint64_t least = own + 1, most = own;
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::step, least));
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::step, most));
    if (least == most + 1) return {};
    return Error{pcclInvalidUsage, "the parts of this island's model do not belong together: this process has inner step " +
                                       std::to_string(own) + ", and another has " +
                                       std::to_string(own == most ? least - 1 : most) +
                                       ". They have loaded different checkpoints, or the last member was lost while they joined. "
                                       "Start all processes again, with the parts of one checkpoint or with none"};
}

Status Membership::record_sync(const SyncResult &result) {
    reporter_.status().tx_bytes += result.tx_bytes;
    reporter_.status().rx_bytes += result.rx_bytes;
    if (result.received) reporter_.status().events |= PCCL_TRAINER_STATE_RECEIVED;
    set_world_size(run_.world());
    if (!result.synchronized) return {};
    final_values_.roll().begin(run_.lineage().founding);
    PCCL_TRY(method_->on_synchronized(result));
    return run_.needs().introduction ? introduce_peers(result.newcomer) : Status{};
}

void Membership::set_world_size(std::uint32_t world) {
    run_.set_world_size(world);
    if (reporter_.status().world_size != 0 && world > reporter_.status().world_size)
        reporter_.status().events |= PCCL_TRAINER_WORLD_GREW;
    if (world < reporter_.status().world_size) reporter_.status().events |= PCCL_TRAINER_WORLD_SHRANK;
    reporter_.status().world_size = world;
}

/// A peer that is cut off here has the run's state. It continues without a record, and its next round joins again.
Status Membership::introduce_peers(bool newcomer) {
    const std::uint64_t step = model_.inner_progress();
    const Card::Role joins_as = step == step_before_join_ ? Card::Role::brings : Card::Role::follows;
    const Card own{.peer = run_.self().value,
                   .role = newcomer ? joins_as : Card::Role::member,
                   .can_send = program_.hooks.record && participation_.waits() ? 1U : 0U,
                   .stream = stream_.value_or(program_.hooks.stream.value_or(Card::kNoStream)),
                   .has_used_stream = stream_ ? 1U : 0U,
                   .step = step};
    Introduction introduction;
    const Status outcome = introduce(collectives_, interrupts_.flag(), run_.world(), own, program_.hooks, introduction);
    if (newcomer && program_.hooks.record) {
        introduction_ = std::move(introduction);
        stream_ = introduction_.stream;
    }
    return joins_again_after(outcome) && newcomer ? Status{} : outcome;
}

Status Membership::leave_on_failure(Status outcome) {
    if (!outcome) life_.fail();
    if (!outcome) reporter_.show_phase(TrainingReport::Phase::none);
    return outcome;
}

Status Membership::rejoin(const Status &cause, bool patient) {
    const OpenWait wait = collectives_.open_wait("its return to the run", OpenWaits::Progress::bytes);
    const std::uint64_t further_step = collectives_.last_news().further_step;
    if (in_run_ && further_step != 0)
        pcclLogWarning(
            ("this peer continues from another peer's newer checkpoint, of " + shared_state_.text_of(further_step)).c_str());
    else if (in_run_)
        pcclLogWarning(("this peer is out of the run and joins again: " + cause_of_cut_off(cause)).c_str());
    method_->keep_held_steps();
    method_->abandon();
    run_.set_patient(patient);
    Status outcome = method_->enter();
    run_.set_patient(true);
    if (outcome) reporter_.status().events |= PCCL_TRAINER_REJOINED;
    in_run_ = !patient && joins_again_after(outcome) ? cause : Status{};
    next_claim_ = collectives_.clock().now() + kClaimEvery;
    return in_run_ ? outcome : Status{};
}

bool Membership::must_claim() const {
    return in_run_ ? joins_again_after(collectives_.removal()) : collectives_.clock().now() >= next_claim_;
}

}  // namespace pccl::train
