// Applies the lineages of the groups' states (lineages.h) to elections, commits and the ends of trainers.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {

/// The lineage without which these peers must not found the group; 0: there is none.
std::uint32_t Master::awaited_lineage(GroupId id, const std::vector<Ballot> &ballots) {
    changed_ |= lineages_.expire(now_);
    changed_ |= lineages_.drop_ended(id, ballots, [&](const Heir &heir) {
        return std::ranges::any_of(ballots, [&](const Ballot &ballot) {
            const wire::Reach &reach = location_of(ballot.peer).reach;
            return reach.host == heir.host && reach.port == heir.port && peers_.at(ballot.peer).address == heir.address;
        });
    });
    return lineages_.memory().absentees.lineage_of(id);
}

/// The groups of an island hold the parts of one model, so none is founded while another must wait. "": none must.
std::string Master::awaited_by_island(const std::vector<Ballot> &ballots) const {
    const auto joins = [](const Ballot &ballot) {
        return ballot.offer->claim.standing != Standing::none && ballot.offer->claim.standing != Standing::member;
    };
    if (lineages_.memory().absentees.all().empty() || !std::ranges::all_of(ballots, joins)) return "";
    for (const PeerId other : islands_.peers_with(ballots.front().peer)) {
        if (std::string why = lineages_.awaited_text(now_, peers_.at(other).group); !why.empty()) return why;
    }
    return "";
}

void Master::postpone_founding(GroupId id, Group &group, const std::string &why) {
    const bool is_known = group.outcome.kind == wire::Call::sync_shared_state && group.outcome.code == kMembersAwaited;
    if (!is_known) outbox_.log(LogLevel::warn, "group " + std::to_string(id.value) + " is not founded yet: " + why, Event::state);
    fail_sync(id, group, kMembersAwaited, why);
}

/// The first peer that states a cut fixes it for as long as a peer has it. The text ends with that cut, which the peer adopts.
bool Master::refuse_other_cut(ConnId conn, const wire::Hello &hello) {
    if (hello.cut.empty()) return false;
    const auto first = std::ranges::find_if(peers_, [](const auto &entry) { return !entry.second.cut.empty(); });
    if (first == peers_.end() || first->second.cut == hello.cut) return false;
    outbox_.send(conn, wire::News{{.cut = first->second.cut}});
    new_connections_.refuse(now_, conn, pcclInvalidUsage,
                            "the run divides the model in another way. Start again, to join with its cut", LogLevel::debug);
    return true;
}

/// Gives a state that was elected without members the numbers that it lacks. The parts of a cut get one id, because the run can
/// continue with another cut.
Lineage Master::completed(Lineage lineage, const std::vector<Ballot> &ballots) {
    if (lineage.founding != 0) return lineage;
    const Secret random = random_();
    std::uint64_t bits = 0;
    for (std::size_t i = 0; i < sizeof bits; ++i)
        bits = bits << 8U | random.at(i);
    std::uint64_t island = 0;  // random at a peer with a cut
    for (const Ballot &ballot : ballots) {
        const Peer &peer = peers_.at(ballot.peer);
        if (!peer.cut.empty() && peer.island_peers > 1) island = std::max(island, peer.island);
    }
    if (lineage.id == 0 && island != 0) lineage.id = Lineage::id_from(island);
    return {lineage.id != 0 ? lineage.id : Lineage::id_from(bits), bits | 1U, lineage.rollbacks};
}

/// The members have the state of the synchronization that is committed.
void Master::note_heirs(GroupId id, const std::vector<PeerId> &members) {
    orders_.drop_outdated(members);
    std::vector<Lineages::Holder> holders;
    for (const PeerId member : members) {
        Peer &peer = peers_.at(member);
        // A reason to leave can be left from an earlier training.
        if (!lineages_.is_heir(member) && peer.departure != Departure::Reason::drained) peer.departure.reset();
        const wire::Reach &reach = location_of(member).reach;
        holders.push_back({{member, id, 0, peer.address, reach.host, reach.port}, &peer.offer.claim});
    }
    if (const auto step = lineages_.commit(id, groups_.at(id).sync.lineage(), holders)) reports_.founded(id, *step);
}

void Master::on(Peer &peer, const wire::Finished &finished) {
    changed_ = true;
    news_.add_receipt(peer.id);
    peer.cut.clear();
    orders_.on_end_of_loop(peer.id, finished.record);
    if (lineages_.is_heir(peer.id) && !peer.departure && finished.how != LoopEnd::visit)
        peer.departure = finished.record.state == RunState::paused ? Departure::Reason::paused : Departure::Reason::finished;
    for (const PeerId id : lineages_.on_finished(now_, peer.id, peer.group, finished))
        remove(id, pcclMasterConnectionFailed, to_string(id) + " must leave: a peer has come with the final model of its run");
}

void Master::forget_runs(const std::string &author) {
    const auto forgotten = lineages_.forget_runs();
    for (const KnownRun &run : forgotten)
        reports_.forget_run(run.group, run.record.lineage);
    changed_ = true;
    outbox_.log(LogLevel::info,
                author + " has made the master forget the runs without members: " + std::to_string(forgotten.size()),
                Event::commanded);
}

}  // namespace pccl::protocol
