// See status.h.
#include "protocol/status/status.h"

#include <algorithm>
#include <tuple>

#include "base/units.h"
#include "protocol/status/training.h"
#include "protocol/status/waits.h"

namespace pccl::protocol {

namespace {

/// The status names the member that delays others before the log does: a person who looks wants to know at once.
constexpr Thresholds kEarly{std::chrono::milliseconds(2500), std::chrono::milliseconds(1500), std::chrono::milliseconds(2000),
                            std::chrono::milliseconds(2500)};
constexpr Duration kWaitIsShownAfter = std::chrono::seconds(2);
/// A shorter pause of all programs can be their first evaluation.
constexpr Duration kPauseIsAStall = std::chrono::minutes(5);
/// Larger runs show only the links between neighbours in the ring.
constexpr std::size_t kAllLinksOf = 32;

std::string members_text(std::size_t count) { return std::to_string(count) + (count == 1 ? " member" : " members"); }

std::string sentence(std::string text) {
    if (!text.empty() && text[0] >= 'a' && text[0] <= 'z') text[0] = static_cast<char>(text[0] - 'a' + 'A');
    return text + ".";
}

std::string tenths(Duration d) { return pccl::to_string(Duration(d.count() / 100000 * 100000)); }

/// A call in which members have waited for others for a second; "": there is none.
std::string longest_wait(const Snapshot &snapshot) {
    for (const Snapshot::Wait &wait : snapshot.waits) {
        std::vector<PeerId> waiting;
        Duration longest{};
        for (const auto &[id, time] : wait.waiting) {
            waiting.push_back(id);
            longest = std::max(longest, time);
        }
        if (longest < std::chrono::seconds(1)) continue;
        return sentence(peers_text(waiting) + " wait" + (waiting.size() == 1 ? "s" : "") + " in " + wait.call + " for " +
                        peers_text(wait.missing) + ", for " + tenths(longest) + " so far");
    }
    return "";
}

std::string pace_of(const RunStatus &status) {
    if (status.rates.operations > 0) return short_number(status.rates.operations) + " operations/s";
    Duration longest{};
    for (const OperationStatus &operation : status.operations)
        longest = std::max(longest, operation.open);
    return "an operation has taken " + tenths(longest) + " so far";
}

PeerStatus peer_status(const RunSnapshot &run, const RunSnapshot::Peer &peer) {
    const CallBoard::Calls &calls = run.calls.of(peer.id);
    PeerStatus status;
    status.id = peer.id;
    status.group = peer.group;
    status.island = peer.island;
    status.address = peer.address;
    status.connected = run.now - peer.joined;
    status.silent = run.now - peer.last_heard;
    status.report = run.reports.of(peer.id);
    status.rates = run.reports.rates(run.now, peer.id);
    if (calls.call != wire::Call::none) {
        status.call = wire::name_of(calls.call);
        status.in_call = run.now - calls.since;
    }
    if (!peer.is_member()) status.waits = awaited_by(run, peer).text;
    status.rests = !peer.is_member() && peer.catch_up.rests;
    status.lacks_state = peer.lacks_state;
    return status;
}

std::vector<OperationStatus> operations_of(const RunSnapshot &run, const RunSnapshot::Group &group,
                                           const std::vector<PeerId> &members) {
    std::map<OpId, OperationStatus> open;
    for (const PeerId id : members) {
        for (const wire::OpProgress &op : run.diagnosis.ops_of(run.now, id)) {
            if (op.op.epoch != group.epoch) continue;
            OperationStatus &status = open[op.op];
            status.group = run.peers.at(id).group;
            status.collective = op.collective;
            status.size = std::max(status.size, op.size);
            status.open = std::max<Duration>(status.open, std::chrono::milliseconds(op.open_ms));
            status.parts.push_back({id, op.sent, op.received, op.waits_for});
        }
    }
    std::vector<OperationStatus> all;
    for (auto &[id, status] : open) {
        status.id = id;
        for (const PeerId member : members) {
            const bool called = std::ranges::find(status.parts, member, &OperationStatus::Part::member) != status.parts.end() ||
                                run.calls.of(member).has_made(id);
            if (!called) status.missing.push_back(member);
        }
        all.push_back(std::move(status));
    }
    return all;
}

/// Adds the measurements of the peer at one end. Its traffic shows the bandwidth if no probe has measured it.
void add_report(const RunSnapshot &run, LinkStatus &status, double &mbit, PeerId from, PeerId to) {
    const auto &paths = run.reports.of(from).paths;
    const auto path = std::ranges::find(paths, to, &wire::PathReport::other);
    if (path == paths.end()) return;
    status.retransmitted += path->retransmitted;
    if (mbit <= 0) mbit = static_cast<double>(path->bytes_per_s) * 8 / 1e6;
    if (status.round_trip_us == 0) status.round_trip_us = path->round_trip_us;
}

std::vector<LinkStatus> link_status(const RunSnapshot &run) {
    std::vector<LinkStatus> all;
    const auto add = [&](const LinkBook::Pair &pair, const LinkBook::Link &link) {
        LinkStatus &status = all.emplace_back(LinkStatus{pair.first, pair.second, link.state == LinkBook::State::up, link.why,
                                                         link.round_trip_us, link.mbit_forth, link.mbit_back});
        status.way = link.way;
        status.records = link.records;
        add_report(run, status, status.mbit_forth, pair.first, pair.second);
        add_report(run, status, status.mbit_back, pair.second, pair.first);
    };
    if (run.peers.size() <= kAllLinksOf) {
        for (const auto &[pair, link] : run.links.all())
            add(pair, link);
        return all;
    }
    for (const auto &[id, group] : run.groups) {
        for (std::size_t i = 0; i < group.ring.size(); ++i) {
            const LinkBook::Pair pair = std::minmax(group.ring[i], group.ring[(i + 1) % group.ring.size()]);
            if (const auto *link = run.links.find(pair.first, pair.second)) add(pair, *link);
        }
    }
    return all;
}

RunStatus::Health health_with(const Finding &problem, const RunStatus &status) {
    using Health = RunStatus::Health;
    switch (problem.kind) {
    case Finding::Kind::save_fails:
    case Finding::Kind::left_out:
    case Finding::Kind::slow_machine: return Health::training;
    case Finding::Kind::long_wait:  // a thread can wait for a message while the run trains
        return std::ranges::all_of(status.members, [](const PeerStatus &one) { return one.report.waited_s != 0; }) &&
                       !status.trainings.empty()
                   ? Health::waiting
                   : Health::training;
    case Finding::Kind::no_outer_step: return Health::stalled;
    case Finding::Kind::overdue_round: return problem.lasting >= kPauseIsAStall ? Health::stalled : Health::waiting;
    case Finding::Kind::slow_link: return Health::waiting;
    case Finding::Kind::straggler: {  // a trainer that makes its steps will come
        const auto member = std::ranges::find(status.members, problem.who, &PeerStatus::id);
        const Share share = member == status.members.end() ? Share{} : member->share.value_or(Share{});
        const bool steps = share.step_s > 0 && share.step_age < kEarly.hung + std::chrono::duration<double>(2 * share.step_s);
        return steps ? Health::waiting : Health::stalled;
    }
    default: return problem.is_fault() ? Health::stalled : Health::waiting;
    }
}

/// The sentence for people: why nothing moves, or how fast the run is.
std::pair<RunStatus::Health, std::string> summary_of(const RunSnapshot &run, const RunStatus &status) {
    using Health = RunStatus::Health;
    const std::size_t count = status.members.size();
    if (run.recovery) {
        return {Health::recovering, sentence("the master has restarted: " + waits(run).front().evidence)};
    }
    const Finding *const worst = status.problems.empty() ? nullptr : &status.problems.front();
    const std::string problem = worst ? sentence(worst->what + ": " + worst->evidence) : "";
    if (worst && worst->is_fault()) return {health_with(*worst, status), problem};
    const bool has_ended = count == 0 && !status.trainings.empty() && status.trainings.front().state != RunState::running;
    if (!run.awaited.empty() && !has_ended) return {count == 0 ? Health::idle : Health::waiting, sentence(run.awaited)};
    if (worst && health_with(*worst, status) != Health::training) return {health_with(*worst, status), problem};
    if (count == 0) {
        if (status.newcomers.empty())
            return {Health::idle,
                    status.trainings.empty() ? "No peer has joined yet." : sentence(training_text(status.trainings.front()))};
        const PeerStatus &first = status.newcomers.front();
        return {Health::idle, "No member yet: " + peers_text({first.id}) + " waits because " + first.waits + "."};
    }
    for (const GroupStatus &group : status.groups) {
        if (!group.changing.empty()) return {Health::waiting, "The members change: " + group.changing + "."};
    }
    for (const TrainingStatus &training : status.trainings) {
        if (training.trainers != 0) return {Health::training, (worst ? problem + " " : "") + sentence(training_text(training))};
    }
    if (const std::string wait = longest_wait(run.blocked); !wait.empty()) return {Health::waiting, wait};
    if (status.rates.operations > 0 || status.rates.sent > 0 || !status.operations.empty())
        return {Health::training,
                members_text(count) + ": " + pace_of(status) + ", " + rate_text(status.rates.sent) + " in all."};
    return {Health::idle, members_text(count) + ", and no operation in the last seconds."};
}

}  // namespace

const char *name_of(RunStatus::Health health) {
    static constexpr const char *kNames[] = {"training", "idle", "waiting", "recovering", "stalled"};
    return kNames[static_cast<std::size_t>(health)];
}

const char *name_of(RunState state) {
    static constexpr const char *kNames[] = {"unknown", "running", "paused", "finished"};
    return kNames[static_cast<std::size_t>(state)];
}

const char *name_of(Finding::Kind kind) {
    static constexpr const char *kNames[] = {"hung",           "dead_path",    "straggler",     "slow_link",     "no_progress",
                                             "state_transfer", "view_change",  "probes",        "min_peers",     "recovery",
                                             "slow_peer",      "call",         "no_outer_step", "overdue_round", "save_fails",
                                             "left_out",       "slow_machine", "long_wait"};
    static_assert(std::size(kNames) == Finding::kKinds);
    return kNames[static_cast<std::size_t>(kind)];
}

RunStatus status_of(const RunSnapshot &run) {
    RunStatus status;
    status.run = run.run;
    status.view = run.view;
    status.totals = run.reports.totals();
    status.watched = run.reports.watched();
    status.closed = run.closed;
    status.straggler_limit = run.straggler_limit;
    std::map<GroupId, std::vector<PeerId>> members;
    for (const auto &[id, peer] : run.peers) {
        (peer.is_member() ? status.members : status.newcomers).push_back(peer_status(run, peer));
        if (!peer.is_member()) continue;
        members[peer.group].push_back(id);
        const Rates &rates = status.members.back().rates;
        status.rates.operations = std::max(status.rates.operations, rates.operations);
        status.rates.sent += rates.sent;
        status.rates.received += rates.received;
        status.rates.communicating += rates.communicating;
    }
    status.rates.communicating /= static_cast<double>(std::max<std::size_t>(1, status.members.size()));
    for (const auto &[id, group] : run.groups) {
        status.groups.push_back({id, group.ring, group.revision, group.freeze ? group.freeze->why : ""});
        auto open = operations_of(run, group, members[id]);
        std::ranges::move(open, std::back_inserter(status.operations));
    }
    status.links = link_status(run);
    status.relays = run.relays;
    if (!run.recovery) status.problems = run.diagnosis.early_findings(run.now, run.blocked, kEarly);
    const bool has_fault = !status.problems.empty();
    for (Finding &wait : waits(run)) {
        const bool is_explained = has_fault && wait.kind >= Finding::Kind::slow_peer;
        if (wait.lasting >= kWaitIsShownAfter && !is_explained) status.problems.push_back(std::move(wait));
    }
    Training training = training_of(run);
    status.trainings = std::move(training.groups);
    for (PeerStatus &member : status.members) {
        if (const auto share = training.shares.find(member.id); share != training.shares.end()) member.share = share->second;
        if (const TrainingReport::Window &window = member.report.training.window; member.share && window.time_us != 0)
            status.trainers_bytes_per_s += 1e6 * static_cast<double>(window.sent_bytes) / static_cast<double>(window.time_us);
    }
    std::ranges::move(training.problems, std::back_inserter(status.problems));
    std::ranges::move(long_waits(run), std::back_inserter(status.problems));
    // The waits of its rounds come and go, and must not hide that a run learns nothing.
    std::stable_partition(status.problems.begin(), status.problems.end(),
                          [](const Finding &problem) { return problem.kind == Finding::Kind::no_outer_step; });
    std::tie(status.health, status.summary) = summary_of(run, status);
    return status;
}

}  // namespace pccl::protocol
