// The waits of members that have no fault as their cause: for whom they wait, why, and how far that peer is.
//
// Each is a Finding, so the status and the log have the same words. diagnosis.h has the faults, and master_lineage.cc the wait
// for lost members. Nothing here changes the run.
#include <algorithm>
#include <cmath>

#include "base/units.h"
#include "protocol/master.h"

namespace pccl::protocol {
namespace {

constexpr std::size_t kPeersInWait = 4;  ///< named in one text
/// A peer is slow if the usual link between other members has this many times the rate of its best link.
constexpr std::uint64_t kSlowPeerRatio = 4;
constexpr Duration kSilenceIsNamedAfter = std::chrono::milliseconds(2500);
constexpr double kLongestEstimateS = 1e6;

std::string whole_seconds(Duration time) { return pccl::to_string(std::chrono::floor<std::chrono::seconds>(time)); }
std::string amount(std::uint64_t bytes) { return bytes_text(static_cast<double>(bytes)); }

/// One direction of a link, with the rate that its sender measured when it had enough to send.
struct MeasuredPath {
    PeerId from, to;
    std::uint64_t bytes_per_s = 0;
};

/// The end of the slowest path whose best path in one direction is much slower than the paths between the others. 0: none.
PeerId slow_end(const std::vector<MeasuredPath> &paths) {
    if (paths.empty()) return {};
    const MeasuredPath slowest = std::ranges::min(paths, {}, &MeasuredPath::bytes_per_s);
    PeerId slow;
    std::uint64_t least = UINT64_MAX;
    for (const PeerId id : {slowest.from, slowest.to}) {
        std::uint64_t in = 0, out = 0;
        std::vector<std::uint64_t> others;
        for (const MeasuredPath &path : paths) {
            if (path.from == id)
                out = std::max(out, path.bytes_per_s);
            else if (path.to == id)
                in = std::max(in, path.bytes_per_s);
            else
                others.push_back(path.bytes_per_s);
        }
        if (others.empty()) continue;
        std::ranges::sort(others);
        const std::uint64_t own = id == slowest.from ? out : in, usual = others[(others.size() - 1) / 2];
        if (own > usual / kSlowPeerRatio || std::max(in, out) >= least) continue;
        slow = id;
        least = std::max(in, out);
    }
    return slow;
}

}  // namespace

/// "peer 3 (lab-3)".
std::string Master::label(PeerId id) const {
    const std::string &name = reports_.of(id).name;
    return to_string(id) + (name.empty() ? "" : " (" + name + ")");
}

std::string Master::labels(const std::vector<PeerId> &ids) const {
    std::string text;
    for (std::size_t i = 0; i < std::min(ids.size(), kPeersInWait); ++i)
        text += (i == 0 ? "" : ", ") + label(ids[i]);
    return ids.size() > kPeersInWait ? text + " and " + std::to_string(ids.size() - kPeersInWait) + " more" : text;
}

/// The time since the last of these members made its call.
Duration Master::time_in_call(const std::vector<PeerId> &ids) const {
    Time last;
    for (const PeerId id : ids)
        last = std::max(last, calls_.of(id).since);
    return now_ - last;
}

/// How far a member with a SyncPlan is.
std::string Master::pull_text(PeerId id) const {
    const wire::PullProgress &pull = reports_.of(id).pull;
    const Duration silent = now_ - peers_.at(id).last_heard;
    std::string text =
        to_string(id) + " has " + (pull.total == 0 ? "received nothing yet" : amount(pull.done) + " of " + amount(pull.total));
    if (silent >= kSilenceIsNamedAfter) return text + " and has been silent for " + whole_seconds(silent);
    if (pull.total == 0) return text;
    text += " and receives " + rate_text(static_cast<double>(pull.bytes_per_s));
    if (pull.bytes_per_s == 0 || pull.done >= pull.total) return text;
    const double left_s = std::ceil(static_cast<double>(pull.total - pull.done) / static_cast<double>(pull.bytes_per_s));
    if (left_s > kLongestEstimateS) return text;
    return text + ", so the rest takes about " + whole_seconds(std::chrono::seconds(static_cast<int>(left_s)));
}

Finding Master::transfer_wait(const Group &group) const {
    std::vector<PeerId> receivers;
    std::string progress;
    const auto add = [&](PeerId id, bool has_plan) {
        receivers.push_back(id);
        if (receivers.size() > kPeersInWait) return;
        progress += (has_plan ? pull_text(id) : to_string(id) + " waits for a link to a peer that has it") + "; ";
    };
    for (const auto &entry : group.sync.awaiting)
        add(entry.first, true);
    for (const auto &entry : group.sync.unplanned)
        add(entry.first, false);
    const Duration lasting = time_in_call(group.ring);
    return {Finding::Kind::state_transfer,
            receivers.empty() ? PeerId{} : receivers.front(),
            {},
            lasting,
            "the members wait while " + labels(receivers) + (receivers.size() == 1 ? " receives" : " receive") +
                " the shared state",
            progress + "they have waited for " + whole_seconds(lasting)};
}

std::optional<Finding> Master::view_wait(const Group &group) const {
    if (!group.freeze) return std::nullopt;
    const FreezeState &freeze = *group.freeze;
    Finding wait{Finding::Kind::view_change, {}, {}, now_ - freeze.since, "the members change", ""};
    const std::string rest = " after " + whole_seconds(wait.lasting) + "; the change began because " + freeze.why;
    if (!freeze.awaiting.empty()) {
        wait.who = *freeze.awaiting.begin();
        wait.what += ", and wait for " + labels({freeze.awaiting.begin(), freeze.awaiting.end()});
        wait.evidence = "the master has no answer" + rest;
        return wait;
    }
    std::size_t dialing = 0;
    for (const PeerId id : group.ring) {
        for (const auto &[other, link] : links_.of(id)) {
            if (other < id || link->state != LinkBook::State::dialing || !peers_.at(other).member || ++dialing > 1) continue;
            wait.who = other;
            wait.other = id;
            wait.what += ", and wait for a link between " + label(id) + " and " + label(other);
            if (!link->why.empty()) wait.evidence = "its last attempt failed (" + link->why + "); ";
        }
    }
    wait.evidence += std::to_string(dialing) + (dialing == 1 ? " link is" : " links are") + " still being made" + rest;
    return wait;
}

std::optional<Finding> Master::quorum_wait(const Group &group) const {
    const auto waits = std::ranges::find_if(group.ring, [&](PeerId id) { return reports_.of(id).min_peers > group.ring.size(); });
    if (waits == group.ring.end()) return std::nullopt;
    std::string evidence = "the group of " + label(*waits) + " has " + std::to_string(group.ring.size()) + " of the " +
                           std::to_string(reports_.of(*waits).min_peers) + " that `min_peers` requires";
    const auto newcomer = std::ranges::find_if(
        peers_, [&](const auto &entry) { return !entry.second.member && entry.second.group == peers_.at(*waits).group; });
    if (newcomer != peers_.end()) evidence += "; " + label(newcomer->first) + " wants to join: " + awaited_by(newcomer->second);
    return Finding{Finding::Kind::min_peers,          {},      *waits, reports_.quorum_wait(now_, *waits),
                   "the members wait for more peers", evidence};
}

/// An operation that all members have called, and that takes long because of one member's connection.
std::optional<Finding> Master::slow_peer_wait(const Group &group, const Snapshot &snapshot) const {
    if (snapshot.entered.empty() || group.freeze) return std::nullopt;
    std::vector<MeasuredPath> paths;
    const std::set<PeerId> members(group.ring.begin(), group.ring.end());
    for (const PeerId id : members) {
        for (const wire::PathReport &path : reports_.of(id).paths) {
            if (path.bytes_per_s != 0 && members.contains(path.other)) paths.push_back({id, path.other, path.bytes_per_s});
        }
    }
    const PeerId slow = slow_end(paths);
    if (slow == PeerId{}) return std::nullopt;
    Duration lasting{};
    for (const PeerId id : members) {
        for (const wire::OpProgress &op : diagnosis_.ops_of(now_, id)) {
            if (op.awaited && std::ranges::find(snapshot.entered, op.op) != snapshot.entered.end())
                lasting = std::max<Duration>(lasting, std::chrono::milliseconds(op.open_ms));
        }
    }
    std::string evidence = "an operation has taken " + whole_seconds(lasting) + " so far";
    for (const bool sends : {true, false}) {
        std::uint64_t best = 0;
        for (const MeasuredPath &path : paths)
            best = std::max(best, (sends ? path.from : path.to) == slow ? path.bytes_per_s : 0);
        if (best != 0) evidence += (sends ? "; it sends " : "; it receives ") + rate_text(static_cast<double>(best));
    }
    return Finding{Finding::Kind::slow_peer,
                   slow,
                   {},
                   lasting,
                   "the members wait for " + label(slow) + ", whose connection is much slower than theirs",
                   evidence};
}

Finding Master::probe_wait() const {
    std::vector<PeerId> members, senders;
    for (const auto &[id, group] : groups_) {
        for (const PeerId member : group.ring) {
            if (peers_.contains(member)) members.push_back(member);
        }
    }
    for (const Probing::Probe &probe : probing_.outstanding_probes())
        senders.push_back(probe.from);
    const Duration lasting = time_in_call(members);
    return {Finding::Kind::probes,
            {},
            {},
            lasting,
            "the members wait for the bandwidth probes of pcclOptimizeTopology",
            "after " + whole_seconds(lasting) + ", this round lacks the result of " + labels(senders) + ", and " +
                std::to_string(probing_.round()) + " more will follow"};
}

Finding Master::recovery_wait() const {
    std::vector<PeerId> missing;
    for (const auto &[id, peer] : peers_) {
        if (!recovery_->is_settled(id)) missing.push_back(id);
    }
    const Duration left = recovery_->started() ? recovery_->deadline() - now_ : options_.recovery_window;
    return {Finding::Kind::recovery,
            {},
            {},
            options_.recovery_window - left,
            "the restarted master waits for its members",
            std::to_string(peers_.size() - missing.size()) + " of " + std::to_string(peers_.size()) +
                (peers_.size() == 1 ? " member" : " members") + " have come back. It waits up to " +
                pccl::to_string(std::chrono::ceil<std::chrono::seconds>(left)) + " more for " + labels(missing)};
}

Finding Master::call_wait(const Snapshot::Wait &wait) const {
    std::vector<PeerId> waiting;
    Duration longest{};
    for (const auto &[id, time] : wait.waiting) {
        waiting.push_back(id);
        longest = std::max(longest, time);
    }
    return {Finding::Kind::call,
            wait.missing.front(),
            {},
            longest,
            labels(waiting) + (waiting.size() == 1 ? " waits in " : " wait in ") + wait.call + " for " + labels(wait.missing),
            std::to_string(wait.missing.size()) + " of " + std::to_string(wait.members) +
                " members have not made this call after " + whole_seconds(longest)};
}

/// All present waits, however short. Causes come before the waits that they can cause.
std::vector<Finding> Master::waits(const Snapshot &snapshot) const {
    std::vector<Finding> found;
    for (const auto &[id, group] : groups_) {
        if (group.sync.pulling) found.push_back(transfer_wait(group));
        for (const auto &wait : {view_wait(group), quorum_wait(group), slow_peer_wait(group, snapshot)}) {
            if (wait) found.push_back(*wait);
        }
    }
    if (probing_.outstanding()) found.push_back(probe_wait());
    for (const Snapshot::Wait &wait : snapshot.waits)
        found.push_back(call_wait(wait));
    std::ranges::stable_sort(found, {}, &Finding::kind);
    return found;
}

}  // namespace pccl::protocol
