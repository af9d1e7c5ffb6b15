// The lineage of a group's state, and the wait for lost members that hold it (run_memory.h, precedence.h).
#include <algorithm>

#include "base/join_rule.h"
#include "protocol/master.h"

namespace pccl::protocol {
namespace {

constexpr int kTimeoutsPerWait = 20;
constexpr Duration kShortestWait = std::chrono::minutes(1);
/// A trainer that leaves or is reset may join again at once. Usually its process has ended, so a new run must not wait long.
constexpr int kBriefHeartbeats = 3;
constexpr std::size_t kNamedAbsentees = 4;

}  // namespace

Duration Master::wait_for_absentees() const { return std::max(kTimeoutsPerWait * options_.heartbeat_timeout, kShortestWait); }

void Master::note_absence(const Peer &peer, Loss loss) {
    if (!peer.heir || loss == Loss::for_good) return;
    const Duration wait = loss == Loss::brief ? kBriefHeartbeats * options_.heartbeat_interval : wait_for_absentees();
    memory_.absentees.add(*peer.heir, now_ + wait);
}

/// The lineage without which these peers must not found the group; 0: there is none.
std::uint32_t Master::awaited_lineage(GroupId id, const std::vector<Ballot> &ballots) {
    changed_ |= memory_.absentees.expire(now_, wait_for_absentees());
    const std::uint32_t awaited = memory_.absentees.lineage_of(id);
    const auto has_it = [&](const Ballot &ballot) { return ballot.offer->claim.lineage.id == awaited; };
    if (awaited == 0 || std::ranges::any_of(ballots, has_it)) return awaited;
    // A trainer listens as long as it lives. Its process has ended if its port is free, or belongs to one of these peers.
    changed_ |= memory_.absentees.drop([&](const Heir &heir) {
        const auto has_its_port = [&](const Ballot &ballot) {
            const Peer &peer = peers_.at(ballot.peer);
            return location_of(peer.id).reach.host == heir.host && location_of(peer.id).reach.port == heir.port &&
                   peer.address == heir.address;
        };
        if (heir.group != id || heir.host == 0) return false;
        return std::ranges::any_of(ballots, has_its_port) ||
               (options_.is_free_port && options_.is_free_port(heir.host, heir.port));
    });
    return memory_.absentees.lineage_of(id);
}

/// Why the group is not founded anew; "": it may be, or it has a state.
std::string Master::awaited_text(GroupId id, Time now) const {
    const auto holds = [&](const auto &entry) { return entry.second.group == id && entry.second.heir; };
    if (memory_.absentees.lineage_of(id) == 0 || std::ranges::any_of(peers_, holds)) return "";
    std::string names;
    std::size_t count = 0;
    Time until = now;
    for (const auto &[heir, deadline] : memory_.absentees.all()) {
        if (heir.group != id) continue;
        if (++count <= kNamedAbsentees) names += (names.empty() ? "" : ", ") + to_string(heir.id);
        until = std::max(until, deadline.value_or(now + wait_for_absentees()));
    }
    if (count > kNamedAbsentees) names += " and " + std::to_string(count - kNamedAbsentees) + " more";
    return "lost members may return with the trained state (" + names + "; " + lineage_text(memory_.absentees.lineage_of(id)) +
           "). A peer without it waits up to " + pccl::to_string(std::chrono::ceil<std::chrono::seconds>(until - now)) +
           " before it begins another run; `pccl-ctl end-wait` ends the wait";
}

std::string Master::why_founders_wait(GroupId id, const std::vector<Ballot> &ballots) const {
    const std::vector<RunEntry> runs = memory_.entries_of(id);
    for (const Ballot &ballot : ballots) {
        const StateClaim &claim = ballot.offer->claim;
        if (!is_rolled_back(claim.lineage, runs)) continue;
        return "an operator has rolled the run back (" + lineage_text(claim.lineage.id) + "), and the state of " +
               to_string(ballot.peer) +
               " is from before that. Start a machine that has a checkpoint from after the roll-back. If none is left, "
               "`pccl-ctl forget` lets the run continue with the discarded state";
    }
    return awaited_text(id, now_);
}

/// The groups of an island hold the parts of one model, so none is founded while another must wait. "": none must.
std::string Master::awaited_by_island(const std::vector<Ballot> &ballots) const {
    const auto joins = [](const Ballot &ballot) {
        return ballot.offer->claim.standing != Standing::none && ballot.offer->claim.standing != Standing::member;
    };
    if (memory_.absentees.all().empty() || !std::ranges::all_of(ballots, joins)) return "";
    for (const PeerId other : islands_.peers_with(ballots.front().peer)) {
        if (std::string why = awaited_text(peers_.at(other).group, now_); !why.empty()) return why;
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
    const Lineage agreed = groups_.at(id).sync.history().lineage;
    const std::uint32_t lineage = agreed.id;
    std::set<PeerId> returned;
    StateClaim state;
    std::uint64_t length = 0;
    std::uint64_t experiment = 0;
    bool founds = true;
    const bool is_ending = ending_order().ends_training();
    for (const PeerId member : members) {
        Peer &peer = peers_.at(member);
        if (peer.offer.claim.lineage.id == lineage) returned.insert(peer.offer.claim.former);
        const StateClaim &claim = peer.offer.claim;
        if (claim.lineage.id == lineage && claim.lineage.rollbacks == agreed.rollbacks && claim.step() >= state.step())
            state = claim;
        if (claim.lineage.id != lineage) memory_.note_rollback(id, claim.record);
        state.name = claim.name;
        length = std::max(length, claim.length);
        experiment = std::max(experiment, claim.experiment);
        if (claim.lineage.id != lineage && claim.standing == Standing::trained) memory_.displace(id, claim.lineage.id, lineage);
        if (peer.order.ends_training() && !is_ending) peer.order = {};  // it was for an earlier run
        founds = founds && claim.standing != Standing::member;
        if (!peer.heir && peer.departure != Departure::Reason::drained) peer.departure.reset();  // of an earlier training
        peer.heir.reset();
        if (lineage != 0)
            peer.heir = Heir{member, id, lineage, peer.address, location_of(peer.id).reach.host, location_of(peer.id).reach.port};
    }
    if (lineage == 0) return;
    state.lineage = agreed;
    state.length = length;
    state.experiment = experiment;
    const KnownRun *const last = memory_.latest(id);
    const bool is_open =
        last && last->record.state != RunState::finished && last->rollback != Rollback::allowed && last->displaced_by == 0;
    const bool rolls_back = last && last->record.lineage == lineage && last->record.rollbacks < agreed.rollbacks;
    if (founds && rolls_back) {
        outbox_.log(LogLevel::info,
                    "group " + std::to_string(id.value) + " begins at " + position_text(state.inner_steps, state.counts_samples) +
                        ", because an operator has rolled its run back",
                    Event::state);
    } else if (founds && is_open && state.outer_steps < last->record.furthest.outer) {
        const bool continues = last->record.lineage == lineage;
        outbox_.log(continues || last->finishers != 0 ? LogLevel::info : LogLevel::warn,
                    "group " + std::to_string(id.value) + " begins at " + position_text(state.inner_steps, state.counts_samples) +
                        ", and its last run (" + lineage_text(last->record.lineage) + ") has ended unfinished at " +
                        position_text(last->record.furthest.inner, state.counts_samples) +
                        ". A peer that brings a newer state of that run will win",
                    Event::state);
    }
    memory_.synchronized(id, state, founds);
    if (founds) reports_.founded(id, state.inner_steps);
    memory_.absentees.drop(
        [&](const Heir &heir) { return heir.group == id && (heir.lineage != lineage || returned.contains(heir.id)); });
}

void Master::on(Peer &peer, const wire::Finished &finished) {
    changed_ = true;
    ++peer.receipts;
    peer.order = {};
    peer.cut.clear();
    if (account_.end_loop(peer.id, finished.record)) log_outcome();
    const GroupId group = peer.group;
    if (const std::optional<Heir> heir = std::exchange(peer.heir, {})) {
        const bool is_paused = finished.record.state == RunState::paused;
        const KnownRun *const last = memory_.latest(group);
        const bool is_over = last && last->record.state == RunState::finished;
        if (!peer.departure && finished.how != LoopEnd::visit)
            peer.departure = is_paused ? Departure::Reason::paused : Departure::Reason::finished;
        note_end_of_trainer(group, finished.how != LoopEnd::visit && (!finished.is_unsaved || is_over));
        memory_.finish(*heir, finished.how, finished.record, now_, finished.is_unsaved);
        const auto trains = [&](const auto &entry) { return entry.second.group == group && entry.second.heir; };
        if (finished.how == LoopEnd::visit && std::ranges::none_of(peers_, trains)) memory_.end_visit(*heir);
        return;
    }
    if (finished.how == LoopEnd::visit && memory_.confirm_end(group, finished.record, now_))
        return note_end_of_trainer(group, true);
    if (finished.how != LoopEnd::visit || !memory_.learn(group, finished.record)) return;
    for (const PeerId id : members_of(group)) {  // they train it again from an earlier state, and learn that when they return
        const Peer *const other = member(id);
        if (other && other->heir && other->heir->lineage == finished.record.lineage)
            remove(id, pcclMasterConnectionFailed,
                   to_string(id) + " must leave: a peer has come with the final model of its run");
    }
}

/// The journal gets the step with its next change, at the latest when this peer leaves.
void Master::on(Peer &peer, const wire::Reached &reached) {
    if (peer.heir) changed_ |= memory_.reached(*peer.heir, reached.step, reached.length);
}

void Master::forget_runs(const std::string &author) {
    const auto forgotten = memory_.forget([&](const KnownRun &run) {
        return std::ranges::any_of(peers_, [&](const auto &entry) {
            const std::optional<Heir> &heir = entry.second.heir;
            return heir && heir->group == run.group && heir->lineage == run.record.lineage;
        });
    });
    for (const KnownRun &run : forgotten)
        reports_.forget_run(run.group, run.record.lineage);
    changed_ = true;
    outbox_.log(LogLevel::info,
                author + " has made the master forget the runs without members: " + std::to_string(forgotten.size()),
                Event::commanded);
}

void Master::end_wait(const std::string &author) {
    changed_ |= memory_.absentees.drop([](const Heir &) { return true; });
    outbox_.log(LogLevel::info, author + " has ended the wait for lost members", Event::commanded);
}

}  // namespace pccl::protocol
