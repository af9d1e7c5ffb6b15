// The admission: the members admit newcomers, thaw parameters and repair states. train/schedule/admission.h has its decisions.
//
// Guarantee: all members do this at the same point of the run, and each call here depends on answers that are equal at all of
// them.
#include <algorithm>

#include "train/outer/outer_trainer.h"

namespace pccl::train {

Status OuterTrainer::admit(const AdmissionRequest &request, Admission::Outcome &result) {
    using Point = Admission::Point;
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    const Admission::Rule rule = admission_.rule_at(request.point, attendance_ != nullptr, shares_tensors());
    Admission::Needs needs{.admits = request.point == Point::as_decided};
    if (rule.asks) PCCL_TRY(membership_->newcomers_wait(needs.admits));
    if (rule.repairs && (needs.admits || !rule.needs_newcomers)) PCCL_TRY(add_needs(needs));
    if (!needs) {
        if (rule.asks) admission_.nobody_waits();
        return {};
    }

    // Between syncs, a present member supplies the tensors for newcomers. A thaw and a repair need those of all members.
    // A newcomer can require a thaw too, for which a late member must join again.
    const bool needs_tensors =
        request.point != Point::between_syncs || needs.thaws || needs.repairs || (!frozen().empty() && config_.rejoin_ms == 0);
    result.was_late = is_absent() && shares_tensors() && needs_tensors;
    if (result.was_late && request.yields && consensus_.is_single_process()) return leave_for_newcomers();
    if (Admission::precedes_launch(request.point)) announce();  // or late programs would delay the vote
    Admission::Ballot ballot{};
    ballot[Admission::kStep] = request.step;
    ballot[Admission::kLate] = result.was_late ? 1 : 0;
    ballot[request.continues ? Admission::kContinues : Admission::kEnds] = 1;
    ballot[Admission::kWaits] = wants_thaw() && !needs.thaws ? 1 : 0;
    ballot[Admission::kBehind] = sync_->source() && sync_->source()->awaits_follower() ? 1 : 0;
    if (rule.members_vote) PCCL_TRY(membership_->highest(ballot));
    admission_.wait_for_followers(request.point, ballot);
    for (const Admission::Vote vote : rule.votes)
        PCCL_TRY(consensus_.largest(IslandConsensus::Topic::catching_up, ballot[vote]));
    result.decision = admission_.decide(request.point, ballot, needs);
    if (result.decision != Admission::Decision::regroup || request.point == Point::within_round) return {};

    if (request.point == Point::between_syncs) agreed_step_ = ballot[Admission::kStep];
    SyncResult synchronized;
    Status outcome = regroup(needs, request.point == Point::before_launch, synchronized);
    result.is_synchronized = synchronized.synchronized;
    result.step = inner_progress();
    agreed_step_.reset();
    return outcome;
}

/// Adds the reasons other than newcomers.
Status OuterTrainer::add_needs(Admission::Needs &needs) {
    needs = {needs.admits, membership_->has_too_few(), health_.needs_repair(), thawing_ != Thawing::never};
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::world, needs.has_too_few));
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::repair, needs.repairs));
    return consensus_.any(IslandConsensus::Topic::thawing, needs.thaws);
}

/// `before_launch`: the programs have steps that no average contains yet, so nothing thaws and no stale state is replaced.
Status OuterTrainer::regroup(const Admission::Needs &needs, bool before_launch, SyncResult &result) {
    if (before_launch) PCCL_TRY(drain());  // the newcomers must follow these averages
    const StateSource::Pause pause(sync_->source());
    if (!before_launch) {
        PCCL_TRY(drain());
        PCCL_TRY(arithmetic_->wait());
        if (thawing_ != Thawing::never) PCCL_TRY(thaw_parameters());
        if (needs.repairs || (consensus_.is_single_process() && health_.needs_repair())) request_repair();
    }
    bool grown = false;
    if (needs.admits) PCCL_TRY(membership_->admit(grown));
    if (grown) prepare_for_newcomers();
    if (before_launch) {
        // Newcomers have not seen the averages that call for a repair. This synchronization ends a divergence, and the next
        // average shows a stale peer again.
        if (grown && health_.repair().diverged) {
            status_.events |= PCCL_TRAINER_DIVERGED;
            state_.forget_survey();
        }
        state_.counters.run.held = Held::before_launch;
    }
    Status outcome = membership_->await_quorum(result);
    if (outcome) outcome = record_sync(result);
    if (before_launch) state_.counters.run.held = Held::nothing;
    if (admission_.state() == Admission::State::entering) admission_.settle();
    return outcome;
}

void OuterTrainer::request_repair() {
    const StateHealth::Damage damage = health_.repair();
    const bool own_stale = damage.stale == StateHealth::Stale::this_peer;
    if (damage.diverged) status_.events |= PCCL_TRAINER_DIVERGED;
    if (own_stale)
        warn("diverged", 0,
             "this peer has made no finite contribution for three rounds. It receives the run's state from the others");
    state_.forget_survey();
    membership_->request_sync(own_stale);
}

}  // namespace pccl::train
