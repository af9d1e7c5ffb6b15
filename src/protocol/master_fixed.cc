// Fixed groups (wire::FixedGroup), which are the process groups of PyTorch.
//
// Guarantee: a fixed group is admitted in one view, without a call of other members, and never grows. While it is complete, its
// operations are repeated after a broken link, and it loses no member for a silence that all of its members share.
// Invariant: either all peers of a master are in fixed groups, or none is. A call of the whole run would wait for them for ever.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {

std::string Master::reason_to_refuse(const wire::Hello &hello) const {
    const bool is_fixed = hello.fixed.size != 0;
    if (!peers_.empty() && is_fixed != serves_fixed_groups()) {
        return is_fixed ? "this master serves a run of other peers. Give the process groups a master of their own"
                        : "this master serves the process groups of a PyTorch job. Give this run a master of its own";
    }
    if (!is_fixed) return islands_.reason_to_refuse(hello);
    if (hello.fixed.size > wire::kMaxPeers || hello.island != 0)
        return "a process group has at most " + std::to_string(wire::kMaxPeers) + " ranks, and no islands";
    const auto waiting = forming_.find(hello.group);
    const std::uint32_t size = waiting == forming_.end() ? hello.fixed.size : peers_.at(*waiting->second.begin()).fixed.size;
    if (size == hello.fixed.size) return "";
    return "this rank has a world size of " + std::to_string(hello.fixed.size) + ", and another one of " + std::to_string(size) +
           ". Pass the same size everywhere";
}

void Master::stop_forming(const Peer &peer) {
    const auto waiting = forming_.find(peer.group);
    if (waiting != forming_.end() && waiting->second.erase(peer.id) > 0 && waiting->second.empty()) forming_.erase(waiting);
}

/// Admits or refuses one group. A group whose number is in use waits for the end of the earlier one.
bool Master::admit_fixed() {
    for (const auto &[id, waiting] : forming_) {
        const std::size_t size = peers_.at(*waiting.begin()).fixed.size;
        if (waiting.size() < size || groups_.contains(id)) continue;
        std::vector<PeerId> ids(waiting.begin(), waiting.end()), left_out;
        ids.resize(size);
        if (!links_.book().all_settled(ids)) continue;
        const auto ring = rings_.best_ring(now_, ids, &left_out);
        if (!ring && links_.link_more(now_, left_out)) continue;
        if (!ring) {
            const std::string why = why_no_ring(ids);
            for (const PeerId peer : ids)
                remove(peer, pcclRankConnectionFailed, why);
            return true;
        }
        const GroupId group = id;  // the entry is deleted next
        for (const PeerId peer : ids) {
            stop_forming(peers_.at(peer));
            admit(peers_.at(peer));
        }
        set_ring(group, *ring);
        life_ = next_life(life_, LifeEvent::group_formed);
        publish_view({group}, {}, peers_text(ids) + " joined as a process group");
        for (const PeerId peer : ids)
            call_done(peers_.at(peer), pcclSuccess, "", run_outcome_.decision);
        return true;
    }
    return false;
}

std::string Master::why_no_ring(const std::vector<PeerId> &ids) const {
    std::string why = "too few ranks reach one another. Check their firewalls, or start the master with --relay";
    for (const PeerId id : ids) {
        for (const auto &[other, link] : links_.book().of(id)) {
            if (other < id || link->state != LinkBook::State::down || why.size() > wire::kMaxText / 2) continue;
            why += "; no link between " + label(reports_, id) + " and " + label(reports_, other) + " (" + link->why + ")";
        }
    }
    return why;
}

bool Master::is_complete(const std::vector<PeerId> &members) const {
    return !members.empty() && peers_.at(members.front()).fixed.size == members.size();
}

/// True while a link that broke in this freeze can still come back, so that the group stays as it was.
bool Master::awaits_links(const std::vector<PeerId> &members, const GroupFreeze &freeze) const {
    if (!is_complete(members) || freeze.is_aborted() || now_ - freeze.since() >= silence_.limit_of(members.front())) return false;
    const auto is_broken = [&](const auto &entry) {
        return entry.second->state != LinkBook::State::up && entry.second->broke_at >= freeze.since();
    };
    return std::ranges::any_of(members, [&](PeerId id) { return std::ranges::any_of(links_.book().of(id), is_broken); });
}

/// A lost process is a peer in each of its groups, and these are noticed one by one. So a loss is new only if its peer has joined
/// after the last one.
void Master::note_lost_rank(const Peer &peer) {
    if (peer.joined < last_rank_.loss) return;
    last_rank_.loss = now_;
    life_ = next_life(life_, LifeEvent::rank_lost);
}

/// No member waits for another one in a job that is suspended as a whole. A new job that needs the group's number does.
///
/// If a rank was removed as silent while a group was silent too, the job ran meanwhile. So that group was not
/// suspended, and its whole silence counts towards the limit for a removal.
void Master::excuse_suspended_groups() {
    const Time recently = now_ + -kHeartbeatsOfPause * options_.heartbeat_interval;
    std::map<GroupId, std::vector<PeerId>> paused;
    for (const auto &[id, peer] : peers_) {
        if (peer.member && outbox_.is_connected(peer.id) && silence_.last_heard(id) <= recently) paused[peer.group].push_back(id);
    }
    for (const auto &[group, members] : paused) {
        if (!is_complete(members) || forming_.contains(group)) continue;
        Time heard;
        for (const PeerId id : members)
            heard = std::max({heard, silence_.last_heartbeat(id), peers_.at(id).joined});
        const bool has_vanished = heard < last_rank_.silence;
        if (!has_vanished && !waits_for_silent_group(life_, heard < last_departure_)) continue;
        for (const PeerId id : members)
            silence_.set_last_heard(id, has_vanished ? std::min(heard, silence_.last_heard(id)) : recently);
    }
}

/// The members that have not made the oldest call in which this one waits.
std::vector<PeerId> Master::absent_from_call_of(const Peer &peer) const {
    std::set<OpId> open = calls_.of(peer.id).waiting;
    open.insert(calls_.of(peer.id).done.begin(), calls_.of(peer.id).done.end());
    if (peer.fixed.size == 0 || open.empty()) return {};
    std::vector<PeerId> absent = members_of(peer.group);
    std::erase_if(absent, [&](PeerId id) { return calls_.of(id).has_made(*open.begin()); });
    return absent;
}

}  // namespace pccl::protocol
