// Shared state: once all members of a group have made an offer, elect the content; members that lack some of it pull; commit when
// all have it. state_sync.h plans the pulls.
#include "protocol/master.h"

#include <algorithm>

namespace pccl::protocol {

using wire::Call;

bool Master::try_sync(GroupId id, Group &group) {
    StateSync &sync = group.sync;
    if (group.freeze || sync.is_pulling()) return false;
    if (!calls_.all_in(id, Call::sync_shared_state)) return false;
    const auto members = members_of(id);

    std::vector<Ballot> ballots;
    ballots.reserve(members.size());
    for (const PeerId m : members)
        ballots.push_back(sync.ballot_of(m, peers_.at(m).offer));
    const std::uint32_t awaited = awaited_lineage(id, ballots);
    if (const std::string why = awaited == 0 ? awaited_by_island(ballots) : ""; !why.empty()) {
        postpone_founding(id, group, why);
        return true;
    }
    Election election = elect(sync.history(), ballots, awaited, lineages_.memory().entries_of(id));
    if (!election.violations.empty()) {
        if (const std::uint32_t by = election.violations.front().displaced_by)
            lineages_.displace(id, sync.history().lineage.id, by);
        for (const Violation &violation : election.violations)
            news_.send_further_step(violation.peer, violation.further_step);
        for (const auto &[peer, why, code, displaced_by, further_step] : election.violations)
            remove(peer, code, why, code == pcclInvalidUsage || displaced_by != 0 ? Loss::for_good : Loss::cut_off);
        return true;
    }
    if (election.failure.code() == kMembersAwaited) {
        postpone_founding(id, group, lineages_.why_founders_wait(now_, id, ballots));
        return true;
    }
    if (!election.failure) {
        fail_sync(id, group, election.failure.code(), election.failure.error().what);
        return true;
    }
    const wire::OfferState &first = *ballots.front().offer;
    const Lineage lineage = first.claim.standing == Standing::none ? Lineage{} : completed(election.lineage, ballots);
    sync.begin(next_sync_++, std::move(election), lineage, first.tensors.size());
    if (!sync.is_pulling()) {
        commit_sync(id, group);
        return true;
    }
    for (const PeerId m : members) {
        if (!sync.unplanned().contains(m)) outbox_.send(m, wire::SyncPlan{sync.id(), calls_.of(m).number, false, {}});
    }
    outbox_.log(LogLevel::info,
                "group " + std::to_string(id.value) + " synchronizes revision " + std::to_string(sync.revision()) + ": " +
                    std::to_string(sync.unplanned().size()) + " of " + std::to_string(members.size()) + " peers need data",
                Event::state);
    continue_pulls(id);
    return true;
}

void Master::send_plans(const StateSync &sync, std::vector<StateSync::Plan> plans) {
    for (auto &[receiver, in_place, pull] : plans)
        outbox_.send(receiver, wire::SyncPlan{sync.id(), calls_.of(receiver).number, in_place, std::move(pull)});
}

/// The pulls begin, a link has come up or failed, or a receiver is done.
void Master::continue_pulls(GroupId id) {
    const auto group = groups_.find(id);
    if (group == groups_.end() || !group->second.sync.needs_wave()) return;
    StateSync &sync = group->second.sync;
    send_plans(sync, sync.plan_wave(now_, links_.book()));
    if (!sync.needs_wave()) return;
    const StateSync::MissingLinks missing = sync.missing_links(links_.book());
    for (const auto &[receiver, source] : missing.to_open)
        links_.want(now_, receiver, source);
    if (missing.is_any_dialing || !missing.to_open.empty()) return;
    fail_sync(id, group->second, pcclNoSharedStateAvailable,
              to_string(sync.unplanned().begin()->first) +
                  " has no link to any peer that holds the shared state; the log says why links could not be made");
}

void Master::on(Peer &peer, const wire::SyncDone &done) {
    Group &group = groups_.at(peer.group);
    if (!group.sync.is_pulling(done.sync) || !group.sync.pulls().contains(peer.id)) return;
    if (!done.ok) {
        return fail_sync(peer.group, group, pcclNoSharedStateAvailable,
                         to_string(peer.id) + " could not get the shared state: " + done.why);
    }
    StateSync &sync = group.sync;
    send_plans(sync, sync.end_pull(now_, links_.book(), peer.id, peer.offer.strategy != wire::Strategy::receive_only));
    continue_pulls(peer.group);
    if (sync.has_all_pulled()) commit_sync(peer.group, group);
}

/// A holder's program changed content that others pull. Its call fails as a mistake, and no member can be sure of the elected
/// content.
void Master::on(Peer &peer, const wire::StateFault &fault) {
    Group &group = groups_.at(peer.group);
    if (!group.sync.is_pulling(fault.sync) || calls_.of(peer.id).call != Call::sync_shared_state) return;
    outbox_.log(LogLevel::warn, fault.why, Event::misused, peer.id);
    fail_sync(peer.group, group, pcclNoSharedStateAvailable, fault.why, peer.id);
}

void Master::commit_sync(GroupId id, Group &group) {
    StateSync &sync = group.sync;
    const auto members = members_of(id);
    sync.commit(members, peers_.at(members.front()).offer.tensors);
    note_heirs(id, members);
    decide_sync(group, pcclSuccess, "");
    for (const PeerId m : members) {
        Peer &peer = peers_.at(m);
        outbox_.send(peer.id,
                     wire::SyncCommit{calls_.of(m).number, sync.id(), sync.revision(), group.outcome.decision, sync.lineage()});
        calls_.end_call(m);
        peer.offer = {};
    }
}

/// The call fails with pcclInvalidUsage at the `culprit`, if there is one, and with `code` at the other members.
void Master::fail_sync(GroupId id, Group &group, pcclResult_t code, const std::string &why, PeerId culprit) {
    group.sync.interrupt();
    decide_sync(group, code, why);
    for (const PeerId m : members_of(id)) {
        Peer &peer = peers_.at(m);
        if (calls_.of(m).call == Call::sync_shared_state)
            call_done(peer, m == culprit ? pcclInvalidUsage : code, why, group.outcome.decision);
    }
}

void Master::decide_sync(Group &group, pcclResult_t code, const std::string &why) {
    group.outcome = {group.outcome.decision + 1, group.epoch, Call::sync_shared_state, code, group.sync.id(),
                     group.sync.revision(),      why};
    changed_ = true;
}

}  // namespace pccl::protocol
