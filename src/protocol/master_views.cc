// The end of a view and the start of the next.
//
// A loss ends a group's view in two steps. Freeze: the members stop and report their last calls, with and without a result. View:
// a call is committed if all survivors have its result. Every other call that any survivor had begun fails at every survivor,
// including those that had not made it yet. So the members always agree on the outcome of their n-th call with a tag, whatever
// each of them was doing when the peer was lost.
// Calls with pcclLossPolicyRepair continue in the next epoch instead (carry.h).
#include "protocol/master.h"

#include <algorithm>

namespace pccl::protocol {

bool Master::any_frozen() const {
    return std::ranges::any_of(groups_, [](const auto &entry) { return entry.second.freeze.has_value(); });
}

void Master::member_lost(GroupId group_id, PeerId id, const std::string &why) {
    const auto found = groups_.find(group_id);
    Group &group = found->second;
    probing_.drop_impossible([&](const Probing::Probe &probe) { return member(probe.from) && member(probe.to); });
    if (members_of(group_id).empty()) {
        groups_.erase(found);
        changes_.remove(group_id);
        questions_.remove_group(group_id);
        if (member_count() > 0) publish_view({}, {}, why);
        return;
    }
    group.sync.lose_member(id);
    if (group.freeze)
        group.freeze->lose_member(id, why);
    else
        begin_freeze(group_id, why);
}

void Master::begin_freeze(GroupId group_id, const std::string &why, const std::vector<PeerId> &absent) {
    Group &group = groups_.at(group_id);
    if (group.freeze) return;
    const auto members = members_of(group_id);
    group.freeze.emplace(next_freeze_++, now_, members, why);
    group.tags.round.reset();
    changes_.drop_pause(now_, group_id);
    group.sync.interrupt();
    outbox_.send_to_all(members, wire::Freeze{group.freeze->id(), why, absent});
}

/// No call is carried over that a member has given up, even if the freeze began for another reason.
void Master::freeze_for_abort(GroupId group_id, const std::string &why, const std::vector<PeerId> &absent) {
    if (auto &freeze = groups_.at(group_id).freeze) freeze->abort();
    begin_freeze(group_id, why, absent);
    if (serves_fixed_groups()) groups_.at(group_id).freeze->abort();  // nor one that it has not made yet
}

void Master::on(Peer &peer, const wire::Frozen &frozen) {
    auto &freeze = groups_.at(peer.group).freeze;
    if (!freeze) return;
    const GroupFreeze::Verdict verdict = freeze->on_answer(peer.id, frozen);
    if (verdict == GroupFreeze::Verdict::invalid) return break_protocol(peer.id, "an invalid answer to Freeze");
    if (verdict == GroupFreeze::Verdict::too_many_calls)
        remove(peer.id, pcclInvalidUsage, to_string(peer.id) + " was removed: it began too many operations that others have not");
}

bool Master::try_install(GroupId id, Group &group) {
    if (!group.freeze->awaiting().empty()) return false;
    const auto ids = members_of(id);
    if (const auto apart = group.freeze->members_out_of_step(ids); !apart.empty()) {
        for (const PeerId peer : apart) {
            if (!member(peer)) continue;  // removed with its island
            remove(peer, pcclMasterConnectionFailed,
                   to_string(peer) + " was removed: it aborted a call, which has succeeded at the other members", Loss::cut_off);
        }
        return true;
    }
    if (!renew_links(id, group) || awaits_links(ids, *group.freeze)) return false;
    if (serves_fixed_groups() && !is_complete(ids)) group.freeze->abort();  // its calls name all members
    std::vector<PeerId> left_out;
    const auto ring = rings_.best_ring(now_, ids, &left_out);
    if (!ring) {
        if (!links_.book().all_settled(ids)) return false;  // a link is being made; its report will come
        // Before a member is removed, every link that is down gets one more attempt, because the cause can be gone.
        if (links_.reopen_all(now_, ids, group.freeze->since(), group.freeze->retried_links()) ||
            links_.link_more(now_, left_out))
            return false;
        // No ring exists: remove the member with the fewest links, the newest among equals.
        const auto &worse = left_out.empty() ? ids : left_out;
        const auto links = [&](PeerId a) {
            return std::ranges::count_if(links_.book().linked_to(a),
                                         [&](PeerId b) { return std::ranges::binary_search(ids, b); });
        };
        const PeerId worst =
            *std::ranges::min_element(worse, [&](PeerId a, PeerId b) { return std::pair(links(a), b) < std::pair(links(b), a); });
        remove(worst, pcclRankConnectionFailed,
               to_string(worst) + " was removed: its links to other peers broke and no ring includes it" +
                   links_.failed_paths(worst),
               Loss::cut_off);
        return true;
    }
    set_ring(id, *ring);
    wire::EpochOutcome ended = group.freeze->outcome(*ring);
    const std::string why = group.freeze->why();
    group.freeze.reset();
    changed_ |= links_.close_idle(now_, {{id, &group.layout}});  // a master that restarts must not wait for a closed link
    publish_view({id}, {{id, std::move(ended)}}, why);
    newcomers_changed();
    return true;
}

void Master::publish_view(const std::set<GroupId> &changed, const std::map<GroupId, wire::EpochOutcome> &ended,
                          const std::string &why) {
    ++view_.value;
    calls_.request_check();
    changed_ = true;
    for (const GroupId id : changed) {
        Group &group = groups_.at(id);
        group.epoch = view_;
        const auto calls = ended.find(id);
        group.ended = calls == ended.end() ? wire::EpochOutcome{} : calls->second;
        group.why = why;
        group.tags = {};
        changes_.drop_pause(now_, id);
        group.failed.clear();
    }
    published_ = {group_sizes(), generation_};
    for (auto &[id, peer] : peers_) {
        if (!peer.member || (peer.fixed.size != 0 && !changed.contains(peer.group))) continue;
        if (changed.contains(peer.group)) calls_.clear_waiting(id);
        wire::View view = view_of(groups_.at(peer.group));
        if (!changed.contains(peer.group)) view.ended = {};
        view.why = why;
        outbox_.send(peer.id, std::move(view));
    }
    for (const GroupId id : changed)
        groups_.at(id).graph.update(members_of(id), outbox_);
    outbox_.log(LogLevel::info,
                "view " + std::to_string(view_.value) + ": " + std::to_string(member_count()) + " members; " + why, Event::view);
}

std::vector<wire::GroupSize> Master::group_sizes() const {
    std::map<GroupId, std::uint32_t> members;
    for (const auto &[id, group] : groups_)
        members[id] = 0;
    for (const auto &[id, peer] : peers_) {
        if (peer.member) ++members[peer.group];
    }
    std::vector<wire::GroupSize> sizes;
    for (const auto &[id, count] : members)
        sizes.push_back({id, count});
    return sizes;
}

/// The current view as it is sent to the members of a group.
wire::View Master::view_of(const Group &group) const {
    wire::View view;
    view.number = view_;
    view.epoch = group.epoch;
    view.ring = group.layout.ring;
    view.groups = published_.sizes;
    view.full_mesh = group.layout.full_mesh;
    view.tree = group.layout.tree;
    view.sites = group.layout.places.sites;
    view.hosts = group.layout.places.hosts;
    view.path = group.layout.path;
    view.generation = published_.generation;
    view.ended = group.ended;
    view.why = group.why;
    view.left = group.left;
    return view;
}

}  // namespace pccl::protocol
