// See precedence.h.
#include "protocol/precedence.h"

#include <algorithm>
#include <map>
#include <tuple>

#include "base/join_rule.h"

namespace pccl::protocol {
namespace {

using Claimants = std::vector<const Ballot *>;

const StateClaim &claim_of(const Ballot *ballot) { return ballot->offer->claim; }

template <class Test> Claimants claimants(const Claimants &all, Test test) {
    Claimants some;
    std::ranges::copy_if(all, std::back_inserter(some), [&](const Ballot *ballot) { return test(claim_of(ballot)); });
    return some;
}

Claimants with_standing(const Claimants &all, Standing standing) {
    return claimants(all, [&](const StateClaim &claim) { return claim.standing == standing; });
}

Claimants with_lineage(const Claimants &all, std::uint32_t id) {
    return claimants(all, [&](const StateClaim &claim) { return claim.lineage.id == id; });
}

std::set<PeerId> peers_of(const Claimants &some) {
    std::set<PeerId> peers;
    for (const Ballot *ballot : some)
        peers.insert(ballot->peer);
    return peers;
}

const StateClaim &furthest(const Claimants &some) {
    return claim_of(std::ranges::max(some, {}, [](const Ballot *ballot) { return claim_of(ballot).step(); }));
}

/// A state of sync_training has no inner steps.
std::string step_text(const StateClaim &claim) {
    return position_text(claim.inner_steps != 0 ? claim.inner_steps : claim.outer_steps, claim.counts_samples);
}

std::string state_text(const StateClaim &claim) { return lineage_text(claim.lineage.id) + " at " + step_text(claim); }

/// The lineage of most of these peers; of equally common ones, that of the earliest peer. Step counts mean nothing here.
std::uint32_t most_common_lineage(const Claimants &some) {
    std::map<std::uint32_t, std::size_t> counts;
    for (const Ballot *ballot : some)
        ++counts[claim_of(ballot).lineage.id];
    return claim_of(std::ranges::max(some, {}, [&](const Ballot *b) { return counts.at(claim_of(b).lineage.id); })).lineage.id;
}

Claimants with_decision(const Claimants &all, const GroupFacts &group, JoinDecision decision) {
    return claimants(all, [&](const StateClaim &claim) {
        return claim.standing != Standing::member && decide_join(claim, group) == decision;
    });
}

Claimants able_to_send(Claimants some) {
    std::erase_if(some, [](const Ballot *ballot) { return ballot->offer->strategy == wire::Strategy::receive_only; });
    return some;
}

const StateClaim &with_most_steps(const Claimants &some) {
    return claim_of(
        std::ranges::max(some, [](const Ballot *a, const Ballot *b) { return has_more_steps(claim_of(b), claim_of(a)); }));
}

/// Such a peer has decided with older news. It joins again, and then ends by itself.
std::vector<Violation> ended_peers(const Claimants &all, const GroupFacts &group) {
    std::vector<Violation> out;
    for (const Ballot *ballot : with_decision(all, group, JoinDecision::ends))
        out.push_back({ballot->peer, to_string(ballot->peer) + " cannot join: its run has ended", pcclMasterConnectionFailed});
    return out;
}

std::vector<Violation> refusals(const Claimants &all, const GroupFacts &group) {
    std::vector<Violation> out;
    for (const Ballot *ballot : with_decision(all, group, JoinDecision::is_refused)) {
        const char *const remedy =
            are_other_trainings(claim_of(ballot), *group.holder)
                ? ". Both have checkpoints, and their data differ, or their experiments. Give each training its own master"
                : ". They were trained apart, so the peer keeps its state. Save it, and start a new trainer to join this run";
        out.push_back({ballot->peer, to_string(ballot->peer) + " cannot join: its state has " + state_text(claim_of(ballot)) +
                                         ", and the run has " + state_text(*group.holder) + remedy});
    }
    return out;
}

/// The members cannot take a further state in the middle of their round, so they leave, and join the group that its peer founds.
Precedence among_members(const Claimants &all, const Claimants &members, GroupFacts group) {
    StateClaim run = furthest(members);
    for (const Ballot *member : members)  // one member can save for all
        run.saved_data = std::max(run.saved_data, claim_of(member).saved_data);
    group.holder = &run;
    Precedence out{Precedence::Kind::continues, peers_of(members), peers_of(members), ended_peers(all, group)};
    if (!out.violations.empty()) return out;
    const Claimants ahead = with_decision(able_to_send(all), group, JoinDecision::leads);
    if (ahead.empty()) {
        out.violations = refusals(all, group);
        return out;
    }
    const StateClaim &best = with_most_steps(ahead);
    const bool rolls_back = best.lineage.id == run.lineage.id && best.lineage.rollbacks > run.lineage.rollbacks;
    const std::string why =
        rolls_back ? " must join again: an operator has rolled the run back, and a peer has come with " + step_text(best)
                   : " must join again: a peer has come with " + state_text(best) + ", and the group has only " + step_text(run);
    for (const Ballot *member : members) {
        out.violations.push_back({member->peer, to_string(member->peer) + why, pcclMasterConnectionFailed,
                                  best.lineage.id != run.lineage.id ? best.lineage.id : 0, rolls_back ? 0 : best.inner_steps});
    }
    return out;
}

/// The peers with the furthest state. Checkpoints of gossip differ in their steps although they belong together.
std::set<PeerId> leaders_of(const Claimants &pool) {
    const bool has_trained = !with_standing(pool, Standing::trained).empty();
    const auto rank = [&](const Ballot *ballot) {
        const StateClaim &claim = claim_of(ballot);
        const bool counts_steps = has_trained || !claim.apart;
        return std::tuple(counts_steps ? claim.outer_steps : std::min<std::uint64_t>(claim.outer_steps, 1),
                          claim.standing != Standing::fresh, counts_steps ? claim.inner_steps : 0, ballot->offer->revision);
    };
    std::set<PeerId> leaders;
    if (pool.empty()) return leaders;
    const auto best = rank(std::ranges::max(pool, {}, rank));
    for (const Ballot *ballot : pool) {
        if (rank(ballot) == best) leaders.insert(ballot->peer);
    }
    return leaders;
}

/// The first choice among founders. Returning members continue a run, and a checkpoint without a lineage is older or unrelated.
Claimants of_likely_lineage(const Claimants &some) {
    for (const Standing standing : {Standing::trained, Standing::loaded}) {
        if (const Claimants such = with_standing(some, standing); !such.empty())
            return with_lineage(some, most_common_lineage(such));
    }
    return some;
}

/// Leaves out each state that the roll-back of another one has discarded.
Claimants after_rollbacks(const Claimants &some) {
    std::map<std::uint32_t, std::uint32_t> most;
    for (const Ballot *ballot : some) {
        const Lineage &lineage = claim_of(ballot).lineage;
        most[lineage.id] = std::max(most[lineage.id], lineage.rollbacks);
    }
    return claimants(some, [&](const StateClaim &claim) { return claim.lineage.rollbacks == most.at(claim.lineage.id); });
}

Precedence among_founders(const Claimants &all, GroupFacts group) {
    Precedence out{Precedence::Kind::founds, {}, peers_of(all), ended_peers(all, group)};
    if (!out.violations.empty()) return out;
    const Claimants senders = able_to_send(all), able = after_rollbacks(senders);
    const bool some_wait = !with_decision(all, group, JoinDecision::waits).empty();
    Claimants pool = of_likely_lineage(with_decision(able, group, JoinDecision::leads));
    if (pool.empty()) return group.awaited != 0 || some_wait ? Precedence{Precedence::Kind::waits, {}, {}, {}} : out;
    group.holder = &furthest(pool);
    const Claimants ahead = with_decision(able, group, JoinDecision::leads);
    if (!ahead.empty()) pool = with_lineage(able, with_most_steps(ahead).lineage.id);
    const bool has_trained = !with_standing(able, Standing::trained).empty();
    const bool leaves_some_out = some_wait || able.size() != senders.size();
    if (group.awaited != 0 || has_trained || !ahead.empty() || leaves_some_out) out.electorate = peers_of(pool);
    group.holder = &furthest(pool);
    out.violations = refusals(has_trained ? with_standing(able, Standing::trained) : able, group);
    out.leaders = leaders_of(pool);
    return out;
}

}  // namespace

Precedence precedence_of(const std::vector<Ballot> &ballots, std::uint32_t awaited, std::span<const RunEntry> runs) {
    Claimants all;
    for (const Ballot &ballot : ballots)
        all.push_back(&ballot);
    const Claimants members = with_standing(all, Standing::member);
    return members.empty() ? among_founders(all, {runs, nullptr, awaited}) : among_members(all, members, {runs});
}

}  // namespace pccl::protocol
