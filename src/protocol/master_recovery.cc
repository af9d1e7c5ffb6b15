// A master takes the place of one that ended: its members come back, report the decisions that they know (recovery.h), and agree
// again.
//
// The journal's record gives the members and their view. Nothing is decided before all of them are back or the recovery window is
// over, so the rest of the machine never sees a run of which only a part is known.
#include "protocol/master.h"

#include <algorithm>

namespace pccl::protocol {

using wire::Call;
using wire::RecoveryReport;

// -------------------------------------------------------------------------------------------------------------- the record --

Record Master::record() const {
    Record record;
    record.run = run_;
    record.starts = starts_;
    record.view = view_;
    record.view_groups = published_.sizes;
    record.view_generation = published_.generation;
    record.next_peer = reserved_peers_;
    record.generation = generation_;
    record.answer = run_outcome_;
    record.closed = closed_;
    record.kept_out = departures_.kept_out();
    lineages_.add_to(record);
    for (const auto &[id, peer] : peers_) {
        if (peer.member) {
            const LinkEnd &end = links_.end_of(id);
            record.members.push_back(
                {id, peer.group, peer.secret, peer.address, end.lanes, peer.island, peer.island_peers, end.site});
        }
    }
    for (const auto &[id, group] : groups_) {
        const StateSync &sync = group.sync;
        wire::View view = view_of(group);
        view.number = {};  // so that this part of the record changes only with its group
        view.groups.clear();
        view.generation = view.left = 0;
        record.groups.push_back({id,
                                 std::move(view),
                                 group.outcome,
                                 sync.history().synced,
                                 sync.history().revision,
                                 {sync.last_members().begin(), sync.last_members().end()},
                                 sync.history().schema,
                                 group.graph.record(),
                                 sync.history().lineage});
    }
    for (const auto &[ids, link] : links_.book().all()) {
        const bool measured = link.mbit_forth > 0 || link.mbit_back > 0;
        if (measured && peers_.at(ids.first).member && peers_.at(ids.second).member)
            record.paths.push_back({ids.first, ids.second, link.mbit_forth, link.mbit_back});
    }
    return record;
}

void Master::restore(const Record &record) {
    run_ = record.run;
    starts_ = record.starts;
    view_ = record.view;
    published_ = {record.view_groups, record.view_generation};
    next_peer_ = reserved_peers_ = record.next_peer;
    generation_ = record.generation;
    run_outcome_ = record.answer;
    closed_ = record.closed;
    for (const Departure &one : record.kept_out)
        departures_.add(one);
    for (const MemberRecord &known : record.members) {
        Peer peer;
        peer.id = known.id;
        peer.group = known.group;
        peer.secret = known.secret;
        peer.address = known.address;
        peer.island = known.island;
        peer.island_peers = known.island_peers;
        peer.member = true;
        outbox_.add(peer.id);
        silence_.add(peer.id);
        orders_.add(peer.id);
        calls_.add(peer.id, peer.group, Call::none, {});
        (void)links_.add(
            peer.id,
            {peer.group, {known.address, {}, {}}, std::min<std::uint32_t>(known.lanes, wire::kMaxLanes), known.site, true});
        islands_.add(peer.id, peer.group, peer.island, peer.island_peers);
        islands_.admit(peer.id);
        peers_.emplace(known.id, std::move(peer));
    }
    for (const GroupRecord &known : record.groups) {
        Group &group = groups_[known.id];
        group.epoch = known.view.epoch;
        group.layout.ring = known.view.ring;
        group.layout.full_mesh = known.view.full_mesh;
        group.layout.path = known.view.path;
        group.layout.tree = known.view.tree;
        group.layout.places = {known.view.sites, known.view.hosts};
        group.ended = known.view.ended;
        group.why = known.view.why;
        group.outcome = known.answer;
        group.sync.restore(known);
        group.graph = GossipGraph(known.graph);
    }
    lineages_.restore(record);
    for (const PathRecord &path : record.paths)
        links_.restore_bandwidth(path);
    if (!peers_.empty()) recovery_.emplace();
}

// ------------------------------------------------------------------------------------------------------------- coming back --

bool Master::knows(const wire::Resume &resume) const {
    const auto found = peers_.find(resume.peer);
    return resume.run == run_ && found != peers_.end() && found->second.secret == resume.secret;
}

void Master::on_resume(ConnId conn, const wire::Resume &resume) {
    if (new_connections_.refuse_if_incompatible(now_, conn, resume.hello.magic, resume.hello.version)) return;
    if (resume.run == run_ && resume.term > starts_) return new_connections_.turn_to_later_master(now_, conn, resume.peer);
    if (resume.run == run_ && new_connections_.refuse_again(now_, conn, resume.peer, resume.secret)) return;
    const auto found = peers_.find(resume.peer);
    const bool known = knows(resume);
    if (!known && !resume.member) return on_hello(conn, resume.hello);
    if (known && continue_connection(found->second, conn, resume)) return;
    if (resume.run != run_) {
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed,
                                       to_string(resume.peer) + " belongs to another run: another master uses this address now");
    }
    // Writes the journal before the refusal: a master that was paused and no longer leads the run cannot write it, and ends. The
    // member then reaches the one that leads.
    if (!known || !recovery_ || resume.view > view_) changed_ = true;
    if (!known || !recovery_) {
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed,
                                       to_string(resume.peer) +
                                           " is not a member of this run any more: it was away for too long, or was removed");
    }
    if (resume.view > view_) {
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed,
                                       to_string(resume.peer) + " has view " + std::to_string(resume.view.value) +
                                           ", and the journal ends at view " + std::to_string(view_.value) +
                                           ": the journal is out of date");
    }
    Peer &peer = found->second;
    if (outbox_.is_connected(peer.id)) {  // the end of its last connection has not been noticed yet
        outbox_.hang_up(peer.id, to_string(peer.id) + " came back on another connection");
        disconnect_again(peer);
    }
    peer.joined = now_;
    attach(peer, conn, resume.hello);
    welcome(peer);
}

/// A router has forgotten the peer's connection to this master, and probably those of its links. False: it cannot continue.
bool Master::continue_connection(Peer &peer, ConnId conn, const wire::Resume &resume) {
    auto &replay = outbox_.replay_of(peer.id);
    if (recovery_ || !replay || resume.continues != starts_ || !replay->acknowledge(resume.received)) return false;
    outbox_.hang_up(peer.id, to_string(peer.id) + " came back on another connection");
    attach(peer, conn, resume.hello);
    welcome(peer, true);
    outbox_.repeat_unacknowledged(peer.id);
    outbox_.log(LogLevel::warn, to_string(peer.id) + " has a new connection through its router; its links are made again",
                Event::remark, peer.id);
    const PeerId id = peer.id;  // renew_link() can remove a newcomer
    const std::uint64_t host = location_of(peer.id).reach.host;
    if (peer.member) changes_.end_pause(now_, peer.group);
    for (const PeerId other : links_.book().linked_to(id)) {
        if (peers_.contains(other) && location_of(other).reach.host != host) renew_link(id, other);
    }
    return true;
}

void Master::during_recovery(Peer &peer, const wire::ToMaster &message) {
    if (is_one_of<wire::Heartbeat, wire::CatchUp>(message) || is_of_shell(message)) return;
    if (std::holds_alternative<wire::Leave>(message)) return recovery_->leave(peer.id);
    const auto *report = std::get_if<RecoveryReport>(&message);
    if (report && well_formed(*report, view_, groups_.at(peer.group).epoch)) return recovery_->report(peer.id, *report);
    const std::string why = to_string(peer.id) + " broke the protocol (" + name_of(message) + " to a master that has restarted)";
    outbox_.log(LogLevel::warn, why);
    outbox_.send(peer.id, wire::Removed{pcclInvalidUsage, why});
    outbox_.hang_up(peer.id, why);
    disconnect_again(peer);
    recovery_->leave(peer.id);
}

/// The peer can come back again while the window is open.
void Master::disconnect_again(Peer &peer) {
    outbox_.replay_of(peer.id).reset();
    recovery_->disconnect(peer.id);
}

bool Master::recovered() const {
    return now_ >= recovery_->deadline() ||
           std::ranges::all_of(peers_, [&](const auto &entry) { return recovery_->is_settled(entry.first); });
}

RecoveryReports Master::reports_of(GroupId group, const RecoveryReports &reports) const {
    RecoveryReports own;
    for (const auto &[id, report] : reports) {
        if (const auto peer = peers_.find(id); peer != peers_.end() && peer->second.group == group) own.emplace(id, report);
    }
    return own;
}

void Master::finish_recovery() {
    const Recovery recovery = std::move(*recovery_);
    recovery_.reset();
    RecoveryReports reports = recovery.present();
    outbox_.log(LogLevel::warn,
                "this master takes the place of one that ended: " + std::to_string(reports.size()) + " of " +
                    std::to_string(peers_.size()) + " members came back to view " + std::to_string(view_.value),
                Event::restarted);
    silence_.look_at(now_);
    apply_run_knowledge(reports);
    std::map<GroupId, GroupKnowledge> known;
    for (auto &[id, group] : groups_)
        known[id] = apply_group_knowledge(group, reports_of(id, reports));
    // Every member first receives what others know, so that it can end the calls of this epoch, and only then a freeze or a lost
    // link.
    for (const auto &[id, report] : reports)
        catch_up(peers_.at(id), report, known.at(peers_.at(id).group));
    for (const auto &[id, group_knowledge] : known) {
        if (!groups_.contains(id)) continue;  // removed with a member of another group, of the same island
        resume_freeze(id, groups_.at(id), reports_of(id, reports));
        // Members whose answer to the freeze was invalid are removed now.
        std::erase_if(reports, [&](const auto &entry) { return !member(entry.first); });
        if (!groups_.contains(id)) continue;
        const Group &group = groups_.at(id);
        const std::string broken = links_.resume(now_, id, group.layout, group.epoch, reports_of(id, reports));
        if (!broken.empty()) begin_freeze(id, broken);
    }

    calls_.restart_clocks(now_);
    remove_missing(recovery, reports);
    for (const auto &[id, report] : reports) {
        Peer *peer = member(id);
        if (!peer) continue;
        const Group &group = groups_.at(peer->group);
        if (report.aborted && report.epoch == group.epoch) freeze_for_abort(peer->group, to_string(id) + " aborted its calls");
        outbox_.send(peer->id, wire::Resumed{generation_, run_outcome_.decision});
        group.graph.repeat(id, outbox_);  // it may not have received the last change
    }
    for (const auto &[conn, hello] : new_connections_.take_postponed()) {
        if (new_connections_.contains(conn)) on_hello(conn, hello);
    }
    refresh_ready();
}

void Master::remove_missing(const Recovery &recovery, const RecoveryReports &reports) {
    std::set<PeerId> missing;
    for (const auto &[id, peer] : peers_) {
        if (!reports.contains(id)) missing.insert(id);
    }
    for (const auto &[id, report] : reports) {
        for (const auto &link : report.links) {
            if (missing.contains(link.other)) links_.restore_pair(id, link.other);  // so that the present peer is sent CloseLink
        }
    }
    for (const PeerId id : missing) {
        const bool left = recovery.has_left(id);
        remove(id, left ? pcclSuccess : pcclMasterConnectionFailed,
               to_string(id) + (left ? " left"
                                     : " was lost: it did not come back to the restarted master within " +
                                           pccl::to_string(options_.recovery_window)),
               left ? Loss::for_good : Loss::cut_off);
    }
    for (auto &[id, group] : groups_) {
        const auto members = members_of(id);
        const std::set<PeerId> ring(group.layout.ring.begin(), group.layout.ring.end());
        if (ring != std::set<PeerId>(members.begin(), members.end()))
            begin_freeze(id, "a member was lost before the master ended");
    }
}

// ------------------------------------------------------------------------------------------------- applying what members know --

void Master::apply_run_knowledge(const RecoveryReports &reports) {
    for (const auto &[id, report] : reports) {
        generation_ = std::max(generation_, report.generation);
        if (report.run_outcome.decision > run_outcome_.decision) run_outcome_ = report.run_outcome;
    }
    for (const auto &[id, report] : reports) {
        if (report.generation != generation_) continue;
        const bool any_yes = report.yes_from != RecoveryReport::kNever;
        questions_.restore(peers_.at(id).group, report.answered, any_yes ? std::optional(report.yes_from) : std::nullopt);
    }
}

GroupKnowledge Master::apply_group_knowledge(Group &group, const RecoveryReports &reports) {
    GroupKnowledge known = merge_group(group.epoch, group.outcome, reports);
    group.outcome = known.outcome;
    restore_tags(group, known.forgotten);
    for (const auto &[op, failed] : known.failures)
        group.failed.insert(op);
    return known;
}

/// A freeze that any member received continues at all members.
void Master::resume_freeze(GroupId id, Group &group, const RecoveryReports &reports) {
    const auto answered = [&](const RecoveryReport &report) { return report.epoch == group.epoch && !report.frozen.empty(); };
    std::uint64_t freeze = 0;
    for (const auto &[from, report] : reports) {
        if (answered(report)) freeze = std::max(freeze, report.frozen.front().freeze);
    }
    if (freeze == 0) return;
    group.freeze.emplace(freeze, now_, members_of(id), "a member was lost before the master ended");
    for (const auto &[from, report] : reports) {
        Peer *peer = member(from);
        if (!peer) continue;  // removed for its answer, or with a peer of its island
        if (answered(report) && report.frozen.front().freeze == freeze)
            on(*peer, report.frozen.front());
        else
            outbox_.send(peer->id, wire::Freeze{freeze, group.freeze->why()});
    }
}

void Master::catch_up(const Peer &peer, const RecoveryReport &report, const GroupKnowledge &known) {
    const Group &group = groups_.at(peer.group);
    for (const auto &link : report.links) {
        const Peer *other = member(link.other);
        if (!other || other->group != peer.group) outbox_.send(peer.id, wire::CloseLink{link.other});
    }
    for (auto &message : missed_decisions(report, group.epoch, known))
        outbox_.send(peer.id, std::move(message));
    if (report.view < view_) {
        wire::View view = view_of(group);
        if (report.epoch == group.epoch) view.ended = {};
        outbox_.send(peer.id, std::move(view));
    }
    auto outcome = missed_outcome(report, generation_, run_outcome_, group.outcome);
    if (!outcome) return;
    if (auto *commit = std::get_if<wire::SyncCommit>(&*outcome)) commit->lineage = group.sync.history().lineage;
    outbox_.send(peer.id, std::move(*outcome));
}

}  // namespace pccl::protocol
