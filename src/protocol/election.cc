// See election.h.
#include "protocol/election.h"

#include <algorithm>

#include "protocol/precedence.h"

namespace pccl::protocol {
namespace {

using wire::OfferState;
using wire::Strategy;
using wire::TensorOffer;

bool same_schema(const std::vector<TensorOffer> &a, const std::vector<TensorOffer> &b) {
    return std::ranges::equal(a, b, [](const auto &x, const auto &y) { return x.same_shape(y); });
}

/// Zero for a tensor that may differ between members.
auto binding_hash(const TensorOffer &t) { return t.allow_content_inequality ? decltype(t.hash){} : t.hash; }

bool same_content(const OfferState &a, const OfferState &b) {
    return std::ranges::equal(a.tensors, b.tensors, {}, binding_hash, binding_hash);
}

std::string describe(const TensorOffer &t) {
    return "'" + t.name + "' (type " + std::to_string(static_cast<int>(t.type)) + ", " + std::to_string(t.count) + " elements" +
           (t.allow_content_inequality ? ", may differ)" : ")");
}

std::string schema_difference(const std::vector<TensorOffer> &theirs, const std::vector<TensorOffer> &groups) {
    for (std::size_t i = 0; i < std::max(theirs.size(), groups.size()); ++i) {
        const std::string which = "its tensor " + std::to_string(i) + " is ";
        if (i >= theirs.size()) return "it lacks the group's tensor " + std::to_string(i) + ", " + describe(groups[i]);
        if (i >= groups.size()) return which + describe(theirs[i]) + " and the group has only " + std::to_string(groups.size());
        if (!theirs[i].same_shape(groups[i])) return which + describe(theirs[i]) + " and the group's is " + describe(groups[i]);
    }
    return "";
}

bool schema_before(const Ballot *a, const Ballot *b) {
    return std::ranges::lexicographical_compare(a->offer->tensors, b->offer->tensors, {}, &TensorOffer::shape,
                                                &TensorOffer::shape);
}

bool content_before(const Ballot *a, const Ballot *b) {
    return std::ranges::lexicographical_compare(a->offer->tensors, b->offer->tensors, {}, binding_hash, binding_hash);
}

/// The offer that is equivalent, by the order `before`, to the offers of the most voters; the earliest one if several are.
template <class Before> const Ballot *most_common(const std::vector<const Ballot *> &voters, Before before) {
    std::map<const Ballot *, std::size_t, Before> votes(before);  // the key is the earliest of its voters
    for (const Ballot *voter : voters)
        ++votes[voter];
    const auto loses = [](const auto &a, const auto &b) {
        return a.second != b.second ? a.second < b.second : a.first->peer > b.first->peer;
    };
    return std::ranges::max_element(votes, loses)->first;
}

/// The voters: members of the last synchronization, or all peers if none of those is left.
std::vector<const Ballot *> electorate(const std::vector<Ballot> &ballots, bool continuing) {
    std::vector<const Ballot *> voters;
    for (const auto &b : ballots) {
        if (!continuing || b.in_last_sync) voters.push_back(&b);
    }
    return voters;
}

void check_schema(const SyncHistory &history, const std::vector<Ballot> &ballots, const std::vector<const Ballot *> &voters,
                  bool continuing, Election &out) {
    const Ballot *winner = nullptr;
    if (continuing) {  // the schema stays while any member of the last synchronization offers it
        const auto keeps =
            std::ranges::find_if(voters, [&](const Ballot *b) { return same_schema(b->offer->tensors, history.schema); });
        if (keeps != voters.end()) winner = *keeps;
    }
    if (!winner) winner = most_common(voters, schema_before);
    for (const auto &b : ballots) {
        const auto difference = schema_difference(b.offer->tensors, winner->offer->tensors);
        if (!difference.empty()) {
            out.violations.push_back({b.peer, "peer " + std::to_string(b.peer.value) + " was removed: " + difference});
        }
    }
}

/// The highest revision offered. If there are SEND_ONLY offers, only they count, because their content must win.
std::uint64_t highest_revision(const std::vector<const Ballot *> &voters) {
    std::uint64_t highest = 0;
    bool send_only = false;
    for (const Ballot *b : voters) {
        if (!b->can_send()) continue;
        const bool sends = b->offer->strategy == Strategy::send_only;
        if (sends && !send_only) {
            send_only = true;
            highest = b->offer->revision;
        } else if (sends == send_only) {
            highest = std::max(highest, b->offer->revision);
        }
    }
    return highest;
}

std::uint64_t expected_revision(const SyncHistory &history, const std::vector<Ballot> &ballots, bool continuing) {
    if (!continuing) return highest_revision(electorate(ballots, continuing));
    const std::uint64_t next = history.revision + 1;
    std::uint64_t jump = 0;
    bool equal = true, any = false;
    for (const auto &b : ballots) {
        if (!b.in_last_sync || b.offer->strategy == Strategy::receive_only) continue;
        if (any && b.offer->revision != jump) equal = false;
        jump = b.offer->revision;
        any = true;
    }
    return any && equal && jump > next ? jump : next;
}

/// A peer must not be ahead of its group. One that is behind receives.
void check_revisions(std::uint64_t expected, const SyncHistory &history, const std::vector<Ballot> &ballots, bool continuing,
                     Election &out) {
    if (!continuing) return;
    for (const auto &b : ballots) {
        if (b.offer->strategy == Strategy::receive_only || b.offer->revision <= expected) continue;
        out.violations.push_back({b.peer, "peer " + std::to_string(b.peer.value) +
                                              " was removed: it offers shared-state revision " +
                                              std::to_string(b.offer->revision) + " where " + std::to_string(expected) +
                                              " is expected (the last synchronization was " + std::to_string(history.revision) +
                                              "; add 1 before each call)"});
    }
}

/// The expected revision, or if no peer can send that, the highest that a member of the last synchronization can send: its
/// program does not count, or every other holder was lost. A newcomer that is behind has no influence.
std::uint64_t elected_revision(std::uint64_t expected, const std::vector<Ballot> &ballots, bool continuing) {
    const auto offers_it = [&](const Ballot &b) { return b.can_send() && b.offer->revision == expected; };
    const auto voters = electorate(ballots, continuing);
    if (std::ranges::any_of(ballots, offers_it) || std::ranges::none_of(voters, &Ballot::can_send)) return expected;
    return highest_revision(voters);
}

/// The ballots whose content can win.
std::vector<const Ballot *> candidates(std::uint64_t elected, const std::vector<Ballot> &ballots, Election &out) {
    std::vector<const Ballot *> all, send_only;
    for (const auto &b : ballots) {
        if (b.offer->strategy == Strategy::send_only && b.offer->revision != elected) {
            out.violations.push_back(
                {b.peer, "peer " + std::to_string(b.peer.value) + " was removed: it is SEND_ONLY at revision " +
                             std::to_string(b.offer->revision) + " where " + std::to_string(elected) + " is expected"});
        }
        if (!b.can_send() || b.offer->revision != elected) continue;
        all.push_back(&b);
        if (b.offer->strategy == Strategy::send_only) send_only.push_back(&b);
    }
    const auto as_first = [&](const Ballot *b) { return same_content(*b->offer, *send_only.front()->offer); };
    const auto other = std::ranges::find_if_not(send_only, as_first);
    for (const Ballot *b : send_only) {
        if (other == send_only.end()) break;
        const Ballot *differs = as_first(b) ? *other : send_only.front();
        out.violations.push_back({b->peer, "peer " + std::to_string(b->peer.value) + " was removed: it and peer " +
                                               std::to_string(differs->peer.value) +
                                               " are both SEND_ONLY and their contents differ"});
    }
    return send_only.empty() ? all : send_only;
}

/// The tensors whose elected content the peer holds, even if its other tensors differ. That of a tensor that may differ between
/// members exists once.
std::vector<bool> held_by(const Ballot &ballot, const Ballot &winner) {
    std::vector<bool> held(winner.offer->tensors.size());
    for (std::size_t i = 0; i < held.size() && !ballot.withholds(i); ++i) {
        const auto &elected = winner.offer->tensors[i];
        held[i] = elected.allow_content_inequality ? ballot.peer == winner.peer : ballot.offer->tensors[i].hash == elected.hash;
    }
    return held;
}

/// Only content that no peer can need is overwritten before the commit. A member's content can be needed, however old it is: if
/// the holders of newer content are lost, nothing else is left. A trainer that joins can restore its own.
Receiver plan_receiver(const Ballot &ballot, const Ballot &winner, bool continuing) {
    Receiver receiver{ballot.peer, false, {}};
    const StateClaim &claim = ballot.offer->claim;
    const bool behind = ballot.offer->revision != winner.offer->revision || ballot.tainted || ballot.follows || claim.mixed;
    const bool may_be_needed = ballot.in_last_sync && ballot.can_send();
    receiver.in_place =
        claim.standing == Standing::none ? behind && continuing && !may_be_needed : claim.standing != Standing::member;
    for (std::size_t i = 0; i < winner.offer->tensors.size() && !ballot.withholds(i) && !winner.withholds(i); ++i) {
        const auto &mine = ballot.offer->tensors[i];
        const auto &elected = winner.offer->tensors[i];
        const bool free_to_differ = elected.allow_content_inequality;
        if (!ballot.tainted && (mine.hash == elected.hash || (free_to_differ && !behind))) continue;
        receiver.pull.push_back({static_cast<std::uint32_t>(i), elected.hash, {}});
    }
    return receiver;
}

/// All holders elect the tensors that none withholds. Those of the majority that offer the other tensors elect these.
const Ballot *winner_among(std::vector<const Ballot *> holders) {
    const auto withheld = [](const Ballot *b) {
        return std::min<std::size_t>(b->offer->claim.withheld, b->offer->tensors.size());
    };
    const std::size_t most = withheld(std::ranges::max(holders, {}, withheld));
    if (most == 0) return most_common(holders, content_before);
    const auto before = [most](const Ballot *a, const Ballot *b) {
        const auto common = [most](const Ballot *one) {
            return std::span(one->offer->tensors).first(one->offer->tensors.size() - most);
        };
        return std::ranges::lexicographical_compare(common(a), common(b), {}, binding_hash, binding_hash);
    };
    const Ballot *const first = most_common(holders, before);
    std::erase_if(holders, [&](const Ballot *b) { return withheld(b) != 0 || before(b, first) || before(first, b); });
    return holders.empty() ? first : most_common(holders, content_before);
}

Election plan_election(std::uint64_t elected, std::uint64_t expected, const std::vector<Ballot> &ballots, bool continuing) {
    Election out;
    const auto holders = candidates(elected, ballots, out);
    if (!out.violations.empty()) return out;
    if (holders.empty()) {
        out.failure = Error{pcclNoSharedStateAvailable,
                            "no peer of the group offers shared state at revision " + std::to_string(expected) +
                                " (all are RECEIVE_ONLY, behind, or were being overwritten); let one peer offer it"};
        return out;
    }
    const Ballot *winner = winner_among(holders);
    for (const Ballot &b : ballots) {
        if (winner->offer->claim.withheld == 0 || b.offer->claim.standing == Standing::member) continue;
        out.violations.push_back({b.peer,
                                  "peer " + std::to_string(b.peer.value) + " must join again: the programs of all members pause",
                                  pcclMasterConnectionFailed});
    }
    if (!out.violations.empty()) return out;
    out.revision = elected;
    out.lineage = winner->offer->claim.lineage;
    for (const auto &b : ballots) {
        if (b.can_serve()) out.holders[b.peer] = held_by(b, *winner);
        if (b.offer->strategy == Strategy::send_only) continue;  // never overwritten
        auto receiver = plan_receiver(b, *winner, continuing);
        if (!receiver.pull.empty()) out.receivers.push_back(std::move(receiver));
    }
    return out;
}

Election elect_among_trainers(const SyncHistory &history, std::vector<Ballot> ballots, std::uint32_t awaited,
                              std::span<const RunEntry> runs) {
    Election out;
    const Precedence precedence = precedence_of(ballots, awaited, runs);
    if (precedence.kind == Precedence::Kind::waits) {
        out.failure = Error{kMembersAwaited, "lost members may return"};
        return out;
    }
    const bool continuing = precedence.kind == Precedence::Kind::continues;
    std::vector<const Ballot *> voters;
    for (Ballot &b : ballots) {
        b.follows = !precedence.leaders.contains(b.peer);
        if (precedence.electorate.contains(b.peer)) voters.push_back(&b);
    }
    check_schema(history, ballots, voters, continuing, out);
    if (out.violations.empty()) out.violations = precedence.violations;
    if (!out.violations.empty()) return out;
    const std::uint64_t elected = highest_revision(voters);
    out = plan_election(elected, elected, ballots, continuing);
    if (continuing) return out;
    out.lineage.founding = 0;
    if (!out.failure && !precedence.leaders.empty()) out.failure = Error{kStateIsMixed, "the best state was being overwritten"};
    return out;
}

}  // namespace

std::vector<PeerId> holders_of(const Holders &holders, std::size_t tensor) {
    std::vector<PeerId> peers;
    for (const auto &[peer, held] : holders) {
        if (held[tensor]) peers.push_back(peer);
    }
    return peers;
}

Election elect(const SyncHistory &history, const std::vector<Ballot> &ballots, std::uint32_t awaited,
               std::span<const RunEntry> runs) {
    if (std::ranges::none_of(ballots, [](const Ballot &b) { return b.offer->claim.standing == Standing::none; }))
        return elect_among_trainers(history, ballots, awaited, runs);
    Election out;
    const bool continuing = history.synced && std::ranges::any_of(ballots, [](const Ballot &b) { return b.in_last_sync; });
    check_schema(history, ballots, electorate(ballots, continuing), continuing, out);
    if (!out.violations.empty()) return out;

    const std::uint64_t expected = expected_revision(history, ballots, continuing);
    check_revisions(expected, history, ballots, continuing, out);
    if (!out.violations.empty()) return out;

    const std::uint64_t elected = elected_revision(expected, ballots, continuing);
    return plan_election(elected, expected, ballots, continuing);
}

}  // namespace pccl::protocol
