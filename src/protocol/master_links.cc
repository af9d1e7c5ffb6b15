// Applies the changes of links (link_maker.h) to views and newcomers (readiness.h), and refuses newcomers that cannot be
// admitted.
#include "protocol/master.h"

#include <algorithm>

namespace pccl::protocol {

void Master::on_relay(ConnId conn, const wire::OfferRelay &offer) {
    if (new_connections_.refuse_if_incompatible(now_, conn, offer.magic, offer.version)) return;
    if (relays_.is_full()) {
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed,
                                       "the run has " + std::to_string(RelayPool::kMost) + " relays already");
    }
    relays_.add(now_, conn, offer, new_connections_.origin_of(conn));
    new_connections_.remove(conn);
    if (!recovery_) links_.use_new_relay(now_);
}

void Master::on(Peer &peer, const wire::LinkReport &report) {
    if (wire::is_trial(report.attempt)) {
        if (links_.on_trial_report(peer.id, report)) renew_link(peer.id, report.other);
        return;
    }
    const GroupId group = peer.group;  // newcomers_changed() can remove the peer
    const LinkMaker::Outcome outcome = links_.on_report(now_, peer.id, report);
    for (const auto &[a, b] : outcome.to_renew)
        renew_link(a, b);
    const bool ends_view = outcome.broke && peer.member && member(report.other);
    if (ends_view) begin_freeze(group, outcome.why);
    // A report is stale if the other end has reported the break first.
    const bool is_stale = outcome.kind == LinkBook::Change::Kind::stale;
    if ((ends_view || is_stale) && peer.member && links_.fell_silent(peer.id, report)) {
        if (auto &freeze = groups_.at(group).freeze) freeze->note_silent_link(std::minmax(peer.id, report.other));
    }
    if (is_stale) return;
    newcomers_changed();
    continue_pulls(group);
}

/// Makes a link that is up again. Between members, that waits for a moment without operations.
void Master::renew_link(PeerId a, PeerId b) {
    if (!links_.book().is_up(a, b)) return;
    if (!member(a) || !member(b)) {
        links_.open(now_, a, b, a);
        return newcomers_changed();
    }
    changes_.renew_link(now_, peers_.at(a).group, std::minmax(a, b));
}

/// Gives the group a ring and the facts about its paths, which every member receives with the view.
void Master::set_ring(GroupId id, const std::vector<PeerId> &ring) {
    groups_[id].layout = rings_.layout_of(ring);
    changes_.note_new_ring(id);
}

void Master::newcomers_changed() {
    if (!readiness_.postpone(now_, peers_.size())) refresh_ready();
}

void Master::on(Peer &peer, const wire::CatchUp &state) {
    if (state.rests && peer.member && peer.departure != Departure::Reason::resting)
        outbox_.log(LogLevel::warn, label(reports_, peer.id) + " is suspended, because its link seems to slow the run",
                    Event::state, peer.id);
    if (state.rests) expect_departure(peer.id, Departure::Reason::resting);
    if (peer.member || std::exchange(peer.catch_up, state).holds == state.holds) return;
    has_news_ = true;
    newcomers_changed();
}

void Master::refresh_ready() {
    std::vector<Readiness::Candidate> candidates;
    // admit_fixed() admits a fixed group as a whole, so its newcomers are never ready.
    if (!serves_fixed_groups()) {
        for (const auto &[id, peer] : peers_)
            candidates.push_back(
                {id, peer.group, peer.member, !peer.member && peer.catch_up.holds && groups_.contains(peer.group)});
    }
    has_news_ |= readiness_.refresh(now_, candidates);
    refuse_unreachable();
}

/// True if waiting can help newcomers of the group: its members change, or a link is being made. The link of another newcomer can
/// make a ring possible.
bool Master::can_change(GroupId id) const {
    const auto known = groups_.find(id);
    if (known != groups_.end() && known->second.freeze) return true;
    std::vector<PeerId> all;
    for (const auto &[other, theirs] : peers_) {
        if (theirs.group == id) all.push_back(other);
    }
    return !links_.book().all_settled(all);
}

/// Refuses newcomers that no ring includes, once waiting cannot help.
void Master::refuse_unreachable() {
    if (readiness_.due() || serves_fixed_groups()) return;  // it is not known at present whether they fit
    std::vector<PeerId> unreachable;
    std::map<GroupId, bool> waits;  // the answer is the same for all newcomers of a group, and takes long in a large one
    for (const auto &[id, peer] : peers_) {
        if (peer.member || readiness_.fits(id) || now_ - calls_.of(id).since < options_.misuse_grace) continue;
        const auto [answer, fresh] = waits.try_emplace(peer.group, false);
        if (fresh) answer->second = can_change(peer.group);
        if (!answer->second && !links_.link_more(now_, {id})) unreachable.push_back(id);
    }
    for (const PeerId id : unreachable) {
        if (!peers_.contains(id)) continue;  // removed by the removal of the one before, which calls refresh_ready()
        remove(id, pcclRankConnectionFailed, to_string(id) + " cannot join: no ring includes it" + links_.failed_paths(id));
    }
}

/// Refuses islands whose other peers did not come in time, and islands whose number is taken.
void Master::refuse_incomplete_islands() {
    const Duration limit = 3 * options_.misuse_grace;
    std::vector<PeerId> late;
    for (const auto &[id, peer] : peers_) {
        if (peer.island == 0 || peer.member || now_ - calls_.of(id).since < limit) continue;
        if (!islands_.is_whole(id) || islands_.in_run(id)) late.push_back(id);
    }
    for (const PeerId id : late) {
        const auto found = peers_.find(id);
        if (found == peers_.end()) continue;  // removed with another peer of its island
        if (islands_.in_run(id)) {
            remove(id, pcclInvalidUsage,
                   to_string(id) +
                       " cannot join: another island with the same number is in the run; give this island another number");
            continue;
        }
        const std::string came =
            std::to_string(islands_.peers_with(id).size()) + " of the " + std::to_string(found->second.island_peers);
        remove(id, pcclRankConnectionFailed,
               to_string(id) + " cannot join: " + came + " peers of its island came within " + pccl::to_string(limit) +
                   "; start all of them together");
    }
}

}  // namespace pccl::protocol
