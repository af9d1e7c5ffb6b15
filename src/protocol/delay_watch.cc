// See delay_watch.h.
#include "protocol/delay_watch.h"

#include <algorithm>

#include "protocol/status/training.h"

namespace pccl::protocol {
namespace {

/// Shorter waits are a normal part of a run.
constexpr Duration kWaitIsLoggedAfter = std::chrono::seconds(5);
constexpr Duration kJoinIsExplainedAfter = std::chrono::seconds(3);

}  // namespace

void DelayWatch::forget(PeerId id) {
    diagnosis_.forget(id);
    explained_.erase(id);
}

std::vector<Finding> DelayWatch::inspect(const RunSnapshot &run) {
    if (run.recovery) {
        if (const Finding wait = waits(run).front(); wait.lasting >= kWaitIsLoggedAfter) announce(run, {wait});
        return {};
    }
    const Duration half = options_.heartbeat_timeout / 2;
    auto findings = diagnosis_.findings(run.now, run.blocked, {half, half, options_.straggler_after, options_.straggler_after});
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
    announce(run, findings);
    explain_to_newcomers(run);
    const Duration limit = options_.remove_stragglers_after;
    std::erase_if(findings, [&](const Finding &finding) {
        return limit == Duration(0) || finding.kind != Finding::Kind::straggler || finding.lasting < limit;
    });
    return findings;
}

/// Logs the findings that begin, last or end, and sends the lines to the members that they concern.
void DelayWatch::announce(const RunSnapshot &run, const std::vector<Finding> &findings) {
    for (const auto &line : alarms_.update(run.now, findings)) {
        const bool is_quorum = line.kind == Finding::Kind::min_peers;
        outbox_.log(LogLevel::warn, line.text, is_quorum ? Event::state : Event::stalled, line.about);
        if (is_quorum || line.kind >= Finding::Kind::no_outer_step) continue;  // trainers log their part themselves
        if (line.is_repetition) continue;
        const auto about = run.peers.find(line.about);
        for (const auto &[id, peer] : run.peers) {
            const bool waits = run.recovery ? !std::ranges::binary_search(run.recovery->missing, id)
                                            : about == run.peers.end() || peer.group == about->second.group ||
                                                  CallBoard::needs_whole_run(run.calls.of(id).call);
            // A slow connection makes each link of its peer slow.
            if (line.kind == Finding::Kind::slow_link && run.reports.trains(id) && id != line.about) continue;
            if (peer.is_member() && waits) outbox_.send(id, wire::Notice{line.text.substr(0, wire::kMaxText)});
        }
    }
}

/// A trainer that waits for its admission would otherwise look as if it hangs.
void DelayWatch::explain_to_newcomers(const RunSnapshot &run) {
    for (const auto &[id, peer] : run.peers) {
        if (peer.is_member() || !run.reports.trains(id) || run.now - peer.joined < kJoinIsExplainedAfter) continue;
        if (const Awaited awaited = awaited_by(run, peer); explained_[id].insert(awaited.cause).second)
            outbox_.send(id, wire::Notice{"this peer has not joined yet: " + awaited.text});
    }
}

}  // namespace pccl::protocol
