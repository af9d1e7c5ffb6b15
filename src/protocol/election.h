// Elects the content of a shared-state synchronization, and finds the peers that lack and hold each tensor. Pure.
//
// An election of N peers with T tensors takes O(T N log N).
#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "protocol/run_memory.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// A group's last synchronization.
struct SyncHistory {
    bool synced = false;
    std::uint64_t revision = 0;
    std::vector<wire::TensorOffer> schema;  ///< names, types and counts; its hashes have no meaning
    Lineage lineage = {};                   ///< if its peers were trainers
};

struct Ballot {
    PeerId peer;
    const wire::OfferState *offer = nullptr;
    bool in_last_sync = false;  ///< took part in the synchronization of SyncHistory
    /// Its content was partly overwritten since it was offered: it cannot be elected, and the peer pulls everything.
    bool tainted = false;

    bool follows = false;  ///< a trainer that has no vote, and receives the elected content (precedence.h)

    bool withholds(std::size_t tensor) const { return tensor + offer->claim.withheld >= offer->tensors.size(); }
    /// Whether others can pull the tensors that it has offered.
    bool can_serve() const { return !tainted && offer->strategy != wire::Strategy::receive_only; }
    /// Whether its content can be elected.
    bool can_send() const { return can_serve() && !follows && !offer->claim.mixed; }
};

struct Violation {
    PeerId peer;
    std::string why;
    pcclResult_t code = pcclInvalidUsage;
    std::uint32_t displaced_by = 0;  ///< the lineage of another run, to which its own gives way; or 0
    std::uint64_t further_step = 0;  ///< as in RunNews
};

struct Receiver {
    PeerId peer;
    bool in_place = false;
    std::vector<wire::PullTensor> pull;  ///< without sources, which depend on the receiver's links
};

/// By peer and index of the tensor: the peer can send the elected content.
using Holders = std::map<PeerId, std::vector<bool>>;

/// In ascending order.
std::vector<PeerId> holders_of(const Holders &holders, std::size_t tensor);

/// Exactly one of three: violations (remove these and elect again), a failure for all, or a plan.
struct Election {
    std::vector<Violation> violations;
    Status failure;
    std::uint64_t revision = 0;
    Lineage lineage;                  ///< of the elected content; without `founding` if the peers found the group
    std::vector<Receiver> receivers;  ///< peers that lack some content; empty if all agree
    Holders holders;
};

/// `ballots` in order of peer id, not empty.
///
/// All offers must have one schema. The expected revision is the last synchronized one plus 1, or a higher one that all members
/// of the last synchronization offer; in a group's first synchronization it is the highest one offered. A higher revision than
/// the expected one breaks the rule. RECEIVE_ONLY offers are exempt from the rule and are never elected.
///
/// The elected revision is the expected one, or if no peer offers that (the program does not count, or every holder was lost),
/// the highest one that a member of the last synchronization offers. A SEND_ONLY offer must be at that revision. Among the offers
/// at that revision SEND_ONLY ones win (and must agree), otherwise the most common content wins; of equally common contents, the
/// one of the peer with the lowest id wins. Every other peer receives what differs. A peer that is behind receives all that
/// differs and the elected revision, whether it is a newcomer or a member.
///
/// Among trainers, precedence_of() takes the place of the rule of revisions. `awaited` and `runs` are for it. The failure can
/// then be kMembersAwaited or kStateIsMixed.
Election elect(const SyncHistory &history, const std::vector<Ballot> &ballots, std::uint32_t awaited = 0,
               std::span<const RunEntry> runs = {});

}  // namespace pccl::protocol
