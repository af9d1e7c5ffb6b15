// Shared state: once all members of a group have made an offer, elect the content; members that lack some of it pull; commit when
// all have it.
#include "protocol/master.h"

#include <algorithm>

namespace pccl::protocol {

using wire::Call;

bool Master::try_sync(GroupId id, Group &group) {
    SyncState &sync = group.sync;
    if (group.freeze || sync.pulling) return false;
    if (!calls_.all_in(id, Call::sync_shared_state)) return false;
    const auto members = members_of(id);

    std::vector<Ballot> ballots;
    ballots.reserve(members.size());
    for (const PeerId m : members)
        ballots.push_back({m, &peers_.at(m).offer, sync.last_members.contains(m), sync.tainted.contains(m)});
    const std::uint32_t awaited = awaited_lineage(id, ballots);
    if (const std::string why = awaited == 0 ? awaited_by_island(ballots) : ""; !why.empty()) {
        postpone_founding(id, group, why);
        return true;
    }
    Election election = elect(sync.history, ballots, awaited, memory_.entries_of(id));
    if (!election.violations.empty()) {
        if (const std::uint32_t by = election.violations.front().displaced_by) memory_.displace(id, sync.history.lineage.id, by);
        for (const Violation &violation : election.violations) {
            RunNews news = peers_.at(violation.peer).news;
            news.further_step = violation.further_step;
            tell(peers_.at(violation.peer), news);
        }
        for (const auto &[peer, why, code, displaced_by, further_step] : election.violations)
            remove(peer, code, why, code == pcclInvalidUsage || displaced_by != 0 ? Loss::for_good : Loss::cut_off);
        return true;
    }
    if (election.failure.code() == kMembersAwaited) {
        postpone_founding(id, group, why_founders_wait(id, ballots));
        return true;
    }
    if (!election.failure) {
        fail_sync(id, group, election.failure.code(), election.failure.error().what);
        return true;
    }
    sync.revision = election.revision;
    sync.lineage = ballots.front().offer->claim.standing == Standing::none ? Lineage{} : completed(election.lineage, ballots);
    sync.id = next_sync_++;
    if (election.receivers.empty()) {
        commit_sync(id, group);
        return true;
    }
    sync.pulling = true;
    sync.awaiting.clear();
    sync.unplanned.clear();
    sync.holders = std::move(election.holders);
    sync.tensors = ballots.front().offer->tensors.size();
    for (auto &receiver : election.receivers) {
        const PeerId peer = receiver.peer;
        if (receiver.in_place) sync.tainted.insert(peer);
        sync.unplanned[peer] = std::move(receiver);
    }
    for (const PeerId m : members) {
        if (!sync.unplanned.contains(m)) outbox_.send(m, wire::SyncPlan{sync.id, calls_.of(m).number, false, {}});
    }
    outbox_.log(LogLevel::info,
                "group " + std::to_string(id.value) + " synchronizes revision " + std::to_string(sync.revision) + ": " +
                    std::to_string(election.receivers.size()) + " of " + std::to_string(members.size()) + " peers need data",
                Event::state);
    plan_wave(id, group);
    return true;
}

/// Of all tensors together, so that the plan fits into a message.
constexpr std::size_t kSourcesInPlan = wire::kMaxControlBytes / 2 / sizeof(PeerId);

/// Sends a plan to a receiver that waits for one, if it has a link of this trust to a holder of each tensor that it lacks.
void Master::plan_pull(SyncState &sync, PeerId id, LinkBook::Trust trust) {
    const auto waiting = sync.unplanned.find(id);
    if (waiting == sync.unplanned.end()) return;
    Holders linked;
    for (const auto &[other, link] : links_.book().of(id)) {
        const auto holder = sync.holders.find(other);
        if (holder != sync.holders.end() && links_.book().usable(id, other, trust, now_)) linked.insert(*holder);
    }
    Receiver &receiver = waiting->second;
    std::vector<std::uint32_t> indices;
    const std::size_t most = kSourcesInPlan / std::max<std::size_t>(receiver.pull.size(), 1);
    for (auto &tensor : receiver.pull) {
        tensor.sources = holders_of(linked, tensor.index);
        if (tensor.sources.empty()) return;
        if (const std::size_t all = tensor.sources.size(); all > most) {  // each receiver gets other ones
            const auto first = tensor.sources.begin() + static_cast<std::ptrdiff_t>(id.value * most % all);
            std::rotate(tensor.sources.begin(), first, tensor.sources.end());
            tensor.sources.resize(most);
        }
        indices.push_back(tensor.index);
    }
    outbox_.send(id, wire::SyncPlan{sync.id, calls_.of(id).number, receiver.in_place, std::move(receiver.pull)});
    peers_.at(id).pulls_since = now_;
    sync.awaiting[id] = std::move(indices);
    sync.unplanned.erase(waiting);
}

void Master::plan_pulls(SyncState &sync, LinkBook::Trust trust) {
    for (auto next = sync.unplanned.begin(); next != sync.unplanned.end();)
        plan_pull(sync, (next++)->first, trust);
}

/// A receiver that is done is a holder. Only its neighbours can gain a source by that.
void Master::pass_on(SyncState &sync, const Peer &peer, const std::vector<std::uint32_t> &pulled) {
    if (peer.offer.strategy == wire::Strategy::receive_only) return;
    std::vector<bool> &held = sync.holders[peer.id];
    held.resize(sync.tensors);
    for (const std::uint32_t index : pulled)
        held[index] = true;
    for (const auto &[other, link] : links_.book().of(peer.id))
        plan_pull(sync, other, LinkBook::Trust::direct);
}

/// Receivers without a steady link to a holder wait for the next wave: a receiver that is done is a holder for them. Links that
/// are relayed or not steady are used only if no receiver has a better one.
void Master::plan_wave(GroupId id, Group &group) {
    SyncState &sync = group.sync;
    plan_pulls(sync, LinkBook::Trust::direct);
    if (sync.awaiting.empty()) plan_pulls(sync, LinkBook::Trust::steady);
    if (sync.awaiting.empty()) plan_pulls(sync, LinkBook::Trust::any);
    if (!sync.awaiting.empty() || sync.unplanned.empty() || link_to_holders(sync)) return;
    const PeerId unreached = sync.unplanned.begin()->first;
    fail_sync(id, group, pcclNoSharedStateAvailable,
              to_string(unreached) +
                  " has no link to any peer that holds the shared state; the log says why links could not be made");
}

/// In a large group, a receiver can have no link to a holder, and none to a receiver that may pass the content on. False: no link
/// for that is being made, and all were tried.
bool Master::link_to_holders(const SyncState &sync) {
    bool waits = false;
    std::size_t turn = 0;
    std::vector<std::vector<PeerId>> holders(sync.tensors);
    for (std::size_t i = 0; i < holders.size(); ++i)
        holders[i] = holders_of(sync.holders, i);
    for (const auto &entry : sync.unplanned) {
        const PeerId id = entry.first;  // before version 16, Clang cannot capture a structured binding
        for (const auto &tensor : entry.second.pull) {
            const auto is = [&](LinkBook::State state) {
                return std::ranges::any_of(links_.book().of(id), [&](const auto &end) {
                    return end.second->state == state && std::ranges::binary_search(holders[tensor.index], end.first);
                });
            };
            waits = waits || is(LinkBook::State::dialing);
            if (is(LinkBook::State::up) || is(LinkBook::State::dialing)) continue;
            std::vector<PeerId> untried = holders[tensor.index];
            std::erase_if(untried, [&](PeerId source) { return links_.book().find(id, source) != nullptr; });
            if (untried.empty()) continue;
            const PeerId source = untried[turn++ % untried.size()];
            links_.want(now_, id, source);
            waits = true;
        }
    }
    return waits;
}

/// A link has come up or failed, or a receiver is done.
void Master::continue_pulls(GroupId id) {
    const auto group = groups_.find(id);
    if (group == groups_.end()) return;
    const SyncState &sync = group->second.sync;
    if (sync.pulling && sync.awaiting.empty() && !sync.unplanned.empty()) plan_wave(id, group->second);
}

void Master::on(Peer &peer, const wire::SyncDone &done) {
    Group &group = groups_.at(peer.group);
    if (!group.sync.pulling || group.sync.id != done.sync || !group.sync.awaiting.contains(peer.id)) return;
    if (!done.ok) {
        return fail_sync(peer.group, group, pcclNoSharedStateAvailable,
                         to_string(peer.id) + " could not get the shared state: " + done.why);
    }
    SyncState &sync = group.sync;
    pass_on(sync, peer, sync.awaiting.extract(peer.id).mapped());
    continue_pulls(peer.group);
    if (sync.pulling && sync.awaiting.empty() && sync.unplanned.empty()) commit_sync(peer.group, group);
}

/// A holder's program changed content that others pull. Its call fails as a mistake, and no member can be sure of the elected
/// content.
void Master::on(Peer &peer, const wire::StateFault &fault) {
    Group &group = groups_.at(peer.group);
    if (!group.sync.pulling || group.sync.id != fault.sync || calls_.of(peer.id).call != Call::sync_shared_state) return;
    outbox_.log(LogLevel::warn, fault.why, Event::misused, peer.id);
    fail_sync(peer.group, group, pcclNoSharedStateAvailable, fault.why, peer.id);
}

void Master::commit_sync(GroupId id, Group &group) {
    SyncState &sync = group.sync;
    const auto members = members_of(id);
    sync.history.synced = true;
    sync.history.revision = sync.revision;
    sync.history.lineage = sync.lineage;
    note_heirs(id, members);
    sync.history.schema = peers_.at(members.front()).offer.tensors;
    for (wire::TensorOffer &tensor : sync.history.schema)
        tensor.hash = {};  // or the journal would store them all at each synchronization
    sync.last_members = {members.begin(), members.end()};
    sync.tainted.clear();
    sync.holders.clear();
    sync.pulling = false;
    decide_sync(group, pcclSuccess, "");
    for (const PeerId m : members) {
        Peer &peer = peers_.at(m);
        outbox_.send(peer.id,
                     wire::SyncCommit{calls_.of(m).number, sync.id, sync.revision, group.outcome.decision, sync.lineage});
        calls_.end_call(m);
        peer.offer = {};
    }
}

/// The call fails with pcclInvalidUsage at the `culprit`, if there is one, and with `code` at the other members.
void Master::fail_sync(GroupId id, Group &group, pcclResult_t code, const std::string &why, PeerId culprit) {
    group.sync.pulling = false;
    group.sync.awaiting.clear();
    decide_sync(group, code, why);
    for (const PeerId m : members_of(id)) {
        Peer &peer = peers_.at(m);
        if (calls_.of(m).call == Call::sync_shared_state)
            call_done(peer, m == culprit ? pcclInvalidUsage : code, why, group.outcome.decision);
    }
}

void Master::decide_sync(Group &group, pcclResult_t code, const std::string &why) {
    group.outcome = {group.outcome.decision + 1, group.epoch, Call::sync_shared_state, code, group.sync.id,
                     group.sync.revision,        why};
    changed_ = true;
}

}  // namespace pccl::protocol
