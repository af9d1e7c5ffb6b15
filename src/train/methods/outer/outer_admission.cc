// The admission: the members admit newcomers, thaw parameters and repair states. train/schedule/admission.h has its decisions.
//
// Guarantee: all members do this at the same point of the run, and each call here depends on answers that are equal at all of
// them.
#include <algorithm>

#include "train/methods/outer/outer_rounds.h"

namespace pccl::train {

Status OuterRounds::admit(const AdmissionRequest &request, Admission::Outcome &result) {
    using Point = Admission::Point;
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    const Admission::Rule rule = admission_.rule_at(request.point, attendance_ != nullptr, !tensors_.all().empty());
    Admission::Needs needs{.admits = request.point == Point::as_decided};
    if (rule.asks) PCCL_TRY(run_.newcomers_wait(needs.admits));
    if (rule.repairs && (needs.admits || !rule.needs_newcomers)) PCCL_TRY(add_needs(needs));
    if (!needs) {
        if (rule.asks) admission_.nobody_waits();
        return {};
    }

    // Between syncs, a present member supplies the tensors for newcomers. A thaw and a repair need those of all members.
    // A newcomer can require a thaw too, for which a late member must join again.
    const bool needs_tensors = request.point != Point::between_syncs || needs.thaws || needs.repairs ||
                               (!thawer_.frozen().empty() && config_.rejoin_ms == 0);
    result.was_late = participation_.is_absent() && !tensors_.all().empty() && needs_tensors;
    if (result.was_late && request.yields && consensus_.is_single_process()) return leave_for_newcomers();
    if (Admission::precedes_launch(request.point)) schedule_.announce();  // or late programs would delay the vote
    Admission::Ballot ballot{};
    ballot[Admission::kStep] = request.step;
    ballot[Admission::kLate] = result.was_late ? 1 : 0;
    ballot[request.continues ? Admission::kContinues : Admission::kEnds] = 1;
    ballot[Admission::kWaits] = thawer_.wants_thaw() && !needs.thaws ? 1 : 0;
    ballot[Admission::kBehind] = sync_->source() && sync_->source()->awaits_follower() ? 1 : 0;
    if (rule.members_vote) PCCL_TRY(run_.highest(ballot));
    admission_.wait_for_followers(request.point, ballot);
    for (const Admission::Vote vote : rule.votes)
        PCCL_TRY(consensus_.largest(IslandConsensus::Topic::catching_up, ballot[vote]));
    result.decision = admission_.decide(request.point, ballot, needs);
    if (result.decision != Admission::Decision::regroup || request.point == Point::within_round) return {};

    if (request.point == Point::between_syncs) model_.set_agreed_step(ballot[Admission::kStep]);
    SyncResult synchronized;
    Status outcome = regroup(needs, request.point == Point::before_launch, synchronized);
    result.is_synchronized = synchronized.synchronized;
    result.step = model_.inner_progress();
    model_.set_agreed_step(std::nullopt);
    return outcome;
}

/// Adds the reasons other than newcomers.
Status OuterRounds::add_needs(Admission::Needs &needs) {
    needs = {needs.admits, run_.has_too_few(), health_.needs_repair(), thawing_ != Thawing::never};
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::world, needs.has_too_few));
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::repair, needs.repairs));
    return consensus_.any(IslandConsensus::Topic::thawing, needs.thaws);
}

/// `before_launch`: the programs have steps that no average contains yet, so nothing thaws and no stale state is replaced.
Status OuterRounds::regroup(const Admission::Needs &needs, bool before_launch, SyncResult &result) {
    if (before_launch) PCCL_TRY(schedule_.drain());  // the newcomers must follow these averages
    const StateSource::Pause pause(sync_->source());
    if (!before_launch) {
        PCCL_TRY(schedule_.drain());
        PCCL_TRY(model_.arithmetic().wait());
        if (thawing_ != Thawing::never) PCCL_TRY(thaw_parameters());
        if (needs.repairs || (consensus_.is_single_process() && health_.needs_repair())) request_repair();
    }
    bool grown = false;
    if (needs.admits) PCCL_TRY(run_.admit(grown));
    if (grown) schedule_.prepare_for_newcomers();
    if (before_launch) {
        // Newcomers have not seen the averages that call for a repair. This synchronization ends a divergence, and the next
        // average shows a stale peer again.
        if (grown && health_.repair().diverged) {
            status_.events |= PCCL_TRAINER_DIVERGED;
            state_.begin_change();
        }
        state_.counters.run.held = Held::before_launch;
    }
    state_.readers.await();  // The synchronization overwrites a state that has diverged unnoticed.
    Status outcome = run_.await_quorum(result);
    if (outcome) outcome = membership_.record_sync(result);
    if (before_launch) state_.counters.run.held = Held::nothing;
    if (admission_.state() == Admission::State::entering) admission_.settle();
    return outcome;
}

void OuterRounds::request_repair() {
    const StateHealth::Damage damage = health_.repair();
    const bool own_stale = damage.stale == StateHealth::Stale::this_peer;
    if (damage.diverged) status_.events |= PCCL_TRAINER_DIVERGED;
    if (own_stale)
        reporter_.warn("diverged", 0,
                       "this peer has made no finite contribution for three rounds. It receives the run's state from the others");
    state_.begin_change();
    run_.request_sync(own_stale);
}

}  // namespace pccl::train
