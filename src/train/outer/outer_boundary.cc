// The boundary after a launch, at which the members of an OuterTrainer regroup.
#include <pccl/extend.h>

#include "train/outer/outer_trainer.h"

namespace pccl::train {

/// Admits newcomers, thaws parameters and repairs states. All members do this at the same point of the run.
Status OuterTrainer::boundary(bool wait) {
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    if (!wait && !admission_.admits_before_launch()) PCCL_TRY(membership_->newcomers_wait(wait));
    Regrouping needs{.admits = wait};
    PCCL_TRY(add_needs(needs));
    if (!needs) {
        if (!admission_.admits_before_launch()) admission_.nobody_waits();
        return {};
    }
    // A late program may be changing the shared tensors, so a later round admits newcomers.
    std::uint64_t anyone_is_late = is_absent() && shares_tensors() ? 1 : 0;
    if (attendance_ && shares_tensors()) PCCL_TRY(membership_->highest({&anyone_is_late, 1}));
    bool late = anyone_is_late != 0;
    if (attendance_) PCCL_TRY(consensus_.any(IslandConsensus::Topic::lateness, late));
    if (admission_.skips(late)) return {};
    SyncResult result;
    return regroup(needs, result);
}

/// Adds the reasons other than newcomers.
Status OuterTrainer::add_needs(Regrouping &needs) {
    needs = {needs.admits, membership_->has_too_few(), health_.needs_repair(), thawing_ != Thawing::never};
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::world, needs.has_too_few));
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::repair, needs.repairs));
    return consensus_.any(IslandConsensus::Topic::thawing, needs.thaws);
}

Status OuterTrainer::regroup(const Regrouping &needs, SyncResult &result) {
    const StateSource::Pause pause(source_.get());
    PCCL_TRY(drain());
    PCCL_TRY(arithmetic_->wait());
    if (thawing_ != Thawing::never) PCCL_TRY(thaw_parameters());
    if (needs.repairs || (consensus_.is_single_process() && health_.needs_repair())) {
        const StateHealth::Damage damage = health_.repair();
        const bool own_stale = damage.stale == StateHealth::Stale::this_peer;
        if (damage.diverged) status_.events |= PCCL_TRAINER_DIVERGED;
        if (own_stale)
            warn("diverged", 0,
                 "this peer has made no finite contribution for three rounds. It receives the run's state from the others");
        state_.forget_survey();
        membership_->request_sync(own_stale);
    }
    bool grown = false;
    if (needs.admits) PCCL_TRY(membership_->admit(grown));
    PCCL_TRY(membership_->await_quorum(result));
    return record_sync(result);
}

}  // namespace pccl::train
