// Calls of all members of the run or of a group: votes, questions, and conflicts between calls (call_board.h).
#include "protocol/master.h"

#include <algorithm>

namespace pccl::protocol {

using wire::Call;

void Master::on_vote(Peer &peer, Call call, std::uint32_t number) {
    if (!calls_.vote(now_, peer.id, call, number)) break_protocol(peer.id, "a vote during another");
}

void Master::on(Peer &peer, const wire::OfferState &offer) {
    peer.offer = offer;
    lineages_.note_offer(peer.id, offer.claim);
    groups_.at(peer.group).sync.note_offer(peer.id, offer.tainted);
    on_vote(peer, Call::sync_shared_state, offer.call);
}

void Master::on(Peer &peer, const wire::SetGraph &asked) {
    changed_ |= groups_.at(peer.group).graph.on_request(peer.id, asked, members_of(peer.group), outbox_);
}

void Master::new_generation() {
    ++generation_;
    questions_.clear();
    has_news_ = true;
}

void Master::on(Peer &peer, const wire::AskPending &ask) {
    bool pending = false;
    if (ask.generation == generation_) {
        pending = questions_.ask(peer.group, ask.k, readiness_.is_any_ready() && news_.may_answer_yes());
    }
    outbox_.send(peer.id, wire::PendingAnswer{ask.generation, ask.k, pending});
}

void Master::on(Peer &peer, const wire::NewsSeen &seen) {
    if (news_.on_seen(peer.id) && seen.generation == generation_) questions_.restore(peer.group, seen.answered, std::nullopt);
}

void Master::decide_run(Call call, pcclResult_t code, const std::string &why) {
    run_outcome_ = {run_outcome_.decision + 1, {}, call, code, 0, 0, why};
}

void Master::call_done(Peer &peer, pcclResult_t code, const std::string &why, std::uint64_t decision) {
    const CallBoard::Calls &calls = calls_.of(peer.id);
    outbox_.send(peer.id, wire::CallDone{calls.call, calls.number, code, generation_, why, decision});
    calls_.end_call(peer.id);
    peer.offer = {};
}

bool Master::try_update() {
    if (groups_.empty() || any_frozen() || !calls_.all_in(Call::update_topology)) return false;
    if (readiness_.due()) refresh_ready();
    std::set<GroupId> grown;
    std::string names;
    for (auto &[id, peer] : peers_) {
        if (peer.member || !readiness_.is_ready(id)) continue;
        admit(peer);
        grown.insert(peer.group);
        names += (names.empty() ? "" : ", ") + to_string(id);
    }
    // The group can have shrunk to the size of a mesh, or a pair can have found a way to each other.
    for (const auto &[id, group] : groups_) {
        if (!group.layout.full_mesh && links_.book().full_mesh(group.layout.ring)) grown.insert(id);
    }
    new_generation();
    decide_run(Call::update_topology, pcclSuccess, "");
    for (const GroupId id : grown) {
        const auto ids = members_of(id);
        set_ring(id, rings_.best_ring(now_, ids).value_or(ids));  // refresh_ready() made sure that a ring exists
    }
    std::map<GroupId, const RingLayout *> quiet;
    for (const auto &[id, group] : groups_)
        quiet[id] = &group.layout;
    changed_ |= links_.close_idle(now_, quiet);  // a master that restarts must not wait for a closed link
    if (!grown.empty()) publish_view(grown, {}, names.empty() ? "every two members have a link now" : names + " joined");
    for (auto &[id, peer] : peers_) {
        if (peer.member) call_done(peer, pcclSuccess, "", run_outcome_.decision);
    }
    newcomers_changed();
    return true;
}

void Master::on(Peer &peer, const wire::Abort &) {
    const std::vector<PeerId> absent = absent_from_call_of(peer);
    const std::string why =
        to_string(peer.id) + " aborted its calls" + (absent.empty() ? "" : "; " + peers_text(absent) + " had not made the call");
    if (!peer.member) return remove(peer.id, pcclRankConnectionLost, why);
    outbox_.log(LogLevel::info, why);
    // The calls of the other members continue to wait until this member calls again or leaves. If they failed here, members that
    // have not made the call yet would be in it alone.
    if (calls_.of(peer.id).call == Call::optimize_topology) probing_.stop();
    // The member waits for this answer: the decision about its vote can have left before its Abort arrived.
    if (calls_.of(peer.id).call != Call::none) call_done(peer, pcclRankConnectionLost, "pcclAbort was called", 0);
    calls_.abort(peer.id);
    freeze_for_abort(peer.group, why, absent);
}

/// Ends the calls of members that wait for each other, once their grace period is over.
void Master::check_conflicts() {
    if (!calls_.check_due(now_)) return;
    std::vector<CallBoard::GroupState> states;
    for (const auto &[id, group] : groups_)
        states.push_back({members_of(id), group.freeze.has_value()});
    const auto conflict = calls_.check(now_, states, options_.misuse_grace);
    if (!conflict) return;

    const std::set<GroupId> groups{peers_.at(conflict->first).group, peers_.at(conflict->second).group};
    std::string why = "calls that can never meet: ";
    bool first = true;
    for (const auto &[id, peer] : peers_) {
        if (!peer.member || !groups.contains(peer.group)) continue;
        why += (first ? "" : ", ") + calls_.describe(id);
        first = false;
    }
    if (why.size() > wire::kMaxText) why.resize(wire::kMaxText);
    outbox_.log(LogLevel::error, why, Event::misused, conflict->first);
    for (const GroupId id : groups)
        end_stuck_operations(id, why);
    for (auto &[id, peer] : peers_) {
        if (!peer.member) continue;
        const Call call = calls_.of(id).call;
        const bool concerned =
            CallBoard::needs_whole_run(call) || (call == Call::sync_shared_state && groups.contains(peer.group));
        if (concerned) call_done(peer, pcclInvalidUsage, why, 0);
    }
}

/// Fails the operations that members of the group wait for in vain. Its epoch ends: a member can make the missing call at this
/// moment, and only its answer to Freeze shows whether it has. Must run before the calls of all members end, because a member
/// that returns from one could make that call at once.
void Master::end_stuck_operations(GroupId id, const std::string &why) {
    std::set<OpId> stuck;
    for (const PeerId m : members_of(id)) {
        const auto &waiting = calls_.of(m).waiting;
        stuck.insert(waiting.begin(), waiting.end());
        calls_.clear_waiting(m);
    }
    if (stuck.empty()) return;
    begin_freeze(id, why);
    groups_.at(id).freeze->add_unmet(stuck);
}

}  // namespace pccl::protocol
