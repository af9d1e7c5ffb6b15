// Takes the peers' reports, and makes the snapshot of the run for its status (status/) and for the DelayWatch.
#include "protocol/master.h"

#include <algorithm>

#include "protocol/status/blocked.h"
#include "protocol/status/status.h"

namespace pccl::protocol {

void Master::on_report(const Peer &peer, const wire::PeerReport &report) {
    if (!reports_.has(peer.id)) departures_.note_return(location_of(peer.id).machine(), report.name);
    orders_.on_report(now_, peer.id, report);
    // A peer that leaves writes its last checkpoint after the end of its loop.
    if ((lineages_.is_heir(peer.id) || peer.departure) && report.training.checkpoint == TrainingReport::Checkpoint::saved)
        lineages_.note_checkpoint(peer.group, report.training.checkpoint_step);
    reports_.report(now_, peer.id, peer.group, report);
    if (!peer.member || recovery_) return;
    // The round trips of the report can join two sites.
    const std::vector<std::uint32_t> &sites = groups_.at(peer.group).layout.places.sites;
    if (!sites.empty() && sites.size() <= options_.links.mesh && std::ranges::max(sites) + 1 < sites.size())
        changes_.note_rates(peer.group, now_ + options_.heartbeat_interval);
}

void Master::diagnose() {
    const RunSnapshot run = run_snapshot(now_);
    const std::vector<Finding> stragglers = delays_.inspect(run);
    refuse_slow_receivers(run);
    for (const Finding &finding : stragglers) {
        remove(finding.who, pcclMasterConnectionFailed,
               finding.what + " and was removed: this master is configured to do so after " +
                   pccl::to_string(options_.remove_stragglers_after) + ": " + finding.evidence,
               Loss::cut_off);
    }
}

RunSnapshot Master::run_snapshot(Time now) const {
    using Stage = RunSnapshot::Stage;
    RunSnapshot run{
        links_.book(), calls_, reports_, delays_.diagnosis(), now, {}, run_, view_, closed_, options_.remove_stragglers_after};
    if (recovery_) {
        const Duration left = recovery_->started() ? recovery_->deadline() - now_ : options_.recovery_window;
        run.recovery = RunSnapshot::Restart{{}, options_.recovery_window - left, left};
    }
    for (const auto &[id, peer] : peers_) {
        const auto group = groups_.find(peer.group);
        const Stage stage = peer.member               ? Stage::member
                            : readiness_.is_ready(id) ? Stage::ready
                            : readiness_.fits(id)     ? Stage::fits
                                                      : Stage::connects;
        const bool lacks_island = !peer.member && peer.island != 0 && !islands_.is_whole(id);
        const bool lacks_state =
            group != groups_.end() && group->second.sync.history().synced && !group->second.sync.last_members().contains(id);
        run.peers[id] = {id,    peer.group,    peer.island,  peer.address, peer.joined, silence_.last_heard(id),
                         stage, peer.catch_up, lacks_island, lacks_state};
        if (recovery_ && !recovery_->is_settled(id)) run.recovery->missing.push_back(id);
    }
    for (const auto &[id, group] : groups_) {
        RunSnapshot::Group &seen =
            run.groups[id] = {group.epoch, group.layout.ring, group.sync.revision(), {}, group.sync.is_pulling(), {}, {}};
        if (const auto &freeze = group.freeze)
            seen.freeze =
                RunSnapshot::Freeze{freeze->since(), {freeze->awaiting().begin(), freeze->awaiting().end()}, freeze->why()};
        for (const auto &entry : group.sync.pulls())
            seen.planned.push_back(entry.first);
        for (const auto &entry : group.sync.unplanned())
            seen.unplanned.push_back(entry.first);
    }
    run.blocked = blocked_calls(run, now_);
    run.relays = relays_.addresses();
    if (probing_.outstanding()) {
        run.probes = RunSnapshot::Probes{{}, probing_.round()};
        for (const Probing::Probe &probe : probing_.outstanding_probes())
            run.probes->senders.push_back(probe.from);
    }
    std::set<GroupId> asked;
    for (const auto &absentee : lineages_.memory().absentees.all()) {
        if (run.awaited.empty() && asked.insert(absentee.heir.group).second)
            run.awaited = lineages_.awaited_text(now_, absentee.heir.group);
    }
    // The latest comes last. A visitor without a model founds a run without a step, which must not hide the one before it.
    for (const KnownRun &known : lineages_.memory().runs()) {
        const bool is_visit = known.record.furthest.inner == 0 && known.finishers != 0;
        if (!is_visit || !run.records.contains(known.group)) run.records[known.group] = known.record;
    }
    return run;
}

RunStatus Master::status(Time now) const {
    RunStatus status = status_of(run_snapshot(now));
    for (const Departure &one : departures_.all())
        status.departures.emplace_back(one, one.at == Time{} ? std::nullopt : std::optional(now - one.at));
    status.account = orders_.account();
    status.order_age = now - orders_.account().given_at();
    return status;
}

}  // namespace pccl::protocol
