// See blocked.h.
#include "protocol/status/blocked.h"

#include "base/trainer_tags.h"

namespace pccl::protocol {
namespace {

using wire::Call;

/// Adds a call of all of `members` if some are in it and others are not.
void add_call(const RunSnapshot &run, Time now, Snapshot &snapshot, Call call, const std::vector<PeerId> &members) {
    Snapshot::Wait wait{wire::name_of(call), {}, {}, members.size()};
    for (const PeerId id : members) {
        const CallBoard::Calls &calls = run.calls.of(id);
        if (calls.call == call)
            wait.waiting.emplace_back(id, now - calls.since);
        else
            wait.missing.push_back(id);
    }
    if (wait.waiting.empty() || wait.missing.empty()) return;
    wait.of_trainers = run.reports.trains(wait.waiting.front().first);
    if (wait.of_trainers)
        wait.call = call == Call::sync_shared_state ? "the comparison of the models" : "the admission of newcomers";
    snapshot.waits.push_back(std::move(wait));
}

/// Adds the operations of a group in which a thread of some member waits.
void add_operations(const RunSnapshot &run, Time now, Snapshot &snapshot, const std::vector<PeerId> &members) {
    std::map<OpId, std::map<PeerId, Duration>> awaited;
    for (const PeerId id : members) {
        for (const auto &op : run.diagnosis.ops_of(now, id)) {
            if (op.awaited && run.calls.of(id).waiting.contains(op.op))
                awaited[op.op][id] = std::chrono::milliseconds(op.open_ms);
        }
    }
    for (const auto &[op, waiting] : awaited) {
        Snapshot::Wait wait{trainer_tags::call_of(op.tag.value),
                            {waiting.begin(), waiting.end()},
                            {},
                            members.size(),
                            !trainer_tags::purpose_of(op.tag.value).empty()};
        if (const PeerId first = waiting.begin()->first;
            wait.of_trainers && op.tag.value >= trainer_tags::kRounds && run.reports.trains(first))
            wait.call = "the average of round " + std::to_string(run.reports.of(first).training.round() + 1);
        for (const PeerId id : members) {
            if (!run.calls.of(id).has_made(op)) wait.missing.push_back(id);
        }
        if (wait.missing.empty())
            snapshot.entered.push_back(op);
        else
            snapshot.waits.push_back(std::move(wait));
    }
}

}  // namespace

Snapshot blocked_calls(const RunSnapshot &run, Time now) {
    Snapshot snapshot;
    std::map<GroupId, std::vector<PeerId>> members;
    std::vector<PeerId> all;
    for (const auto &[id, peer] : run.peers) {
        if (!peer.is_member()) continue;
        members[peer.group].push_back(id);
        all.push_back(id);
        const bool waits = run.calls.of(id).call != Call::none || run.calls.of(id).blocked == wire::Blocked::all;
        std::string name = to_string(id) + " at " + pccl::to_string(peer.address);
        if (const auto &report = run.reports.of(id); report.name != report.host || run.reports.trains(id))
            name += " (" + report.name + ")";
        snapshot.members.push_back({id, peer.group, std::move(name), now - peer.last_heard, waits});
    }
    for (const Call call : {Call::update_topology, Call::optimize_topology})
        add_call(run, now, snapshot, call, all);
    for (const auto &[id, ids] : members) {
        if (run.groups.at(id).freeze) continue;
        add_call(run, now, snapshot, Call::sync_shared_state, ids);
        add_operations(run, now, snapshot, ids);
    }
    return snapshot;
}

}  // namespace pccl::protocol
