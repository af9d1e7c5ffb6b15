// Members that delay others (diagnosis.h, status/waits.h): the master logs them, sends a Notice to the members that wait and, if
// so configured, removes them.
#include "protocol/master.h"

#include <algorithm>

#include "base/trainer_tags.h"
#include "protocol/status/training.h"

namespace pccl::protocol {

using wire::Call;

namespace {

/// Shorter waits are a normal part of a run.
constexpr Duration kWaitIsLoggedAfter = std::chrono::seconds(5);
constexpr Duration kJoinIsExplainedAfter = std::chrono::seconds(3);

}  // namespace

void Master::on(Peer &peer, const wire::ProgressReport &report) { diagnosis_.report(now_, peer.id, report); }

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

/// Adds a call of all of `members` if some are in it and others are not.
void Master::add_call(Snapshot &snapshot, Call call, const std::vector<PeerId> &members) const {
    Snapshot::Wait wait{wire::name_of(call), {}, {}, members.size()};
    for (const PeerId id : members) {
        const CallBoard::Calls &calls = calls_.of(id);
        if (calls.call == call)
            wait.waiting.emplace_back(id, now_ - calls.since);
        else
            wait.missing.push_back(id);
    }
    if (wait.waiting.empty() || wait.missing.empty()) return;
    wait.of_trainers = reports_.trains(wait.waiting.front().first);
    if (wait.of_trainers)
        wait.call = call == Call::sync_shared_state ? "the comparison of the models" : "the admission of newcomers";
    snapshot.waits.push_back(std::move(wait));
}

/// Adds the operations of a group in which a thread of some member waits.
void Master::add_operations(Snapshot &snapshot, const std::vector<PeerId> &members) const {
    std::map<OpId, std::map<PeerId, Duration>> awaited;
    for (const PeerId id : members) {
        for (const auto &op : diagnosis_.ops_of(now_, id)) {
            if (op.awaited && calls_.of(id).waiting.contains(op.op)) awaited[op.op][id] = std::chrono::milliseconds(op.open_ms);
        }
    }
    for (const auto &[op, waiting] : awaited) {
        Snapshot::Wait wait{trainer_tags::call_of(op.tag.value),
                            {waiting.begin(), waiting.end()},
                            {},
                            members.size(),
                            !trainer_tags::purpose_of(op.tag.value).empty()};
        if (const PeerId first = waiting.begin()->first;
            wait.of_trainers && op.tag.value >= trainer_tags::kRounds && reports_.trains(first))
            wait.call = "the average of round " + std::to_string(reports_.of(first).training.round() + 1);
        for (const PeerId id : members) {
            if (!calls_.of(id).has_made(op)) wait.missing.push_back(id);
        }
        if (wait.missing.empty())
            snapshot.entered.push_back(op);
        else
            snapshot.waits.push_back(std::move(wait));
    }
}

Snapshot Master::snapshot() const {
    Snapshot snapshot;
    std::map<GroupId, std::vector<PeerId>> members;
    std::vector<PeerId> all;
    for (const auto &[id, peer] : peers_) {
        if (!peer.member) continue;
        members[peer.group].push_back(id);
        all.push_back(id);
        const bool waits = calls_.of(id).call != Call::none || calls_.of(id).blocked == wire::Blocked::all;
        std::string name = to_string(id) + " at " + pccl::to_string(peer.address);
        if (const auto &report = reports_.of(id); report.name != report.host || reports_.trains(id))
            name += " (" + report.name + ")";
        snapshot.members.push_back({id, peer.group, std::move(name), now_ - silence_.last_heard(id), waits});
    }
    for (const Call call : {Call::update_topology, Call::optimize_topology})
        add_call(snapshot, call, all);
    for (const auto &[id, ids] : members) {
        if (groups_.at(id).freeze) continue;
        add_call(snapshot, Call::sync_shared_state, ids);
        add_operations(snapshot, ids);
    }
    return snapshot;
}

/// Logs the findings that begin, last or end, and sends the lines to the members that they concern.
void Master::announce(const std::vector<Finding> &findings) {
    for (const auto &line : alarms_.update(now_, findings)) {
        const bool is_quorum = line.kind == Finding::Kind::min_peers;
        outbox_.log(LogLevel::warn, line.text, is_quorum ? Event::state : Event::stalled, line.about);
        if (is_quorum || line.kind >= Finding::Kind::no_outer_step) continue;  // trainers log their part themselves
        if (line.is_repetition) continue;
        const auto about = peers_.find(line.about);
        for (const auto &[id, peer] : peers_) {
            const bool waits = recovery_ ? recovery_->is_settled(id)
                                         : about == peers_.end() || peer.group == about->second.group ||
                                               CallBoard::needs_whole_run(calls_.of(id).call);
            // A slow connection makes each link of its peer slow.
            if (line.kind == Finding::Kind::slow_link && reports_.trains(id) && id != line.about) continue;
            if (peer.member && waits) outbox_.send(peer.id, wire::Notice{line.text.substr(0, wire::kMaxText)});
        }
    }
}

/// A trainer that waits for its admission would otherwise look as if it hangs.
void Master::explain_to_newcomers(const RunSnapshot &run) {
    for (auto &[id, peer] : peers_) {
        if (peer.member || !reports_.trains(id) || now_ - peer.joined < kJoinIsExplainedAfter) continue;
        if (const Awaited awaited = awaited_by(run, run.peers.at(id)); peer.explained.insert(awaited.cause).second)
            outbox_.send(peer.id, wire::Notice{"this peer has not joined yet: " + awaited.text});
    }
}

/// Runs once per heartbeat. Costs little while no member waits.
void Master::diagnose() {
    const RunSnapshot run = run_snapshot(now_);
    if (recovery_) {
        if (const Finding wait = waits(run).front(); wait.lasting >= kWaitIsLoggedAfter) announce({wait});
        return;
    }
    const Duration half = options_.heartbeat_timeout / 2;
    auto findings = diagnosis_.findings(now_, run.blocked, {half, half, options_.straggler_after, options_.straggler_after});
    const bool has_fault = !findings.empty();
    for (Finding &wait : waits(run)) {
        // A straggler, and calls that can never meet, get the first line.
        const Duration least =
            wait.kind == Finding::Kind::call ? options_.straggler_after + 2 * options_.heartbeat_interval : kWaitIsLoggedAfter;
        const bool is_explained = has_fault && wait.kind >= Finding::Kind::slow_peer;
        if (wait.lasting >= least && (!is_explained || alarms_.is_active(wait))) findings.push_back(std::move(wait));
    }
    for (Finding &problem : training_of(run).problems)
        findings.push_back(std::move(problem));
    announce(findings);
    explain_to_newcomers(run);
    refuse_slow_receivers(run);
    if (options_.remove_stragglers_after == Duration(0)) return;
    for (const Finding &finding : findings) {
        if (finding.kind != Finding::Kind::straggler || finding.lasting < options_.remove_stragglers_after) continue;
        remove(finding.who, pcclMasterConnectionFailed,
               finding.what + " and was removed: this master is configured to do so after " +
                   pccl::to_string(options_.remove_stragglers_after) + ": " + finding.evidence,
               Loss::cut_off);
    }
}

}  // namespace pccl::protocol
