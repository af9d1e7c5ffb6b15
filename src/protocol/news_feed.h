// The news that the master sends trainers unasked (RunNews). A peer is sent its news only when they change.
//
// Guarantee: a member whose last news were quiet can answer its own questions about newcomers with "no" while the master is
// silent. No member gets a "yes" until all have confirmed the end of the quiet, and have stated how many answers they have. Pure.
// The master's thread runs it.
#pragma once

#include <map>
#include <vector>

#include "protocol/lineages.h"
#include "protocol/outbox.h"

namespace pccl::protocol {

class NewsFeed {
public:
    /// The facts about a peer on which the news depend.
    struct Reader {
        PeerId id;
        GroupId group;
        bool is_member = false;
        bool is_alone_in_group = false;  ///< The ring of its group has one member.
        wire::CatchUp catch_up{};
        RunOrder order{};
    };

    NewsFeed(const Lineages &lineages, Outbox &outbox) : lineages_(lineages), outbox_(outbox) {}

    void remove(PeerId id) { sent_.erase(id); }
    /// Brings the news of all peers up to date. `peers` must be in ascending order. `has_yes` is Questions::has_yes().
    void publish(Time now, const std::vector<Reader> &peers, bool is_newcomer_ready, bool has_yes);
    /// Sends a newcomer that is being admitted the facts with which its trainer decides its join.
    void send_for_admission(Time now, PeerId id, GroupId group, const RunOrder &order);
    /// The member is removed next, to join a peer that has come with this inner step.
    void send_further_step(PeerId id, std::uint64_t inner_step);
    /// The peer is removed next, and cannot join until an operator lets the peer `kept_out` in.
    void send_kept_out(PeerId id, PeerId kept_out) { send(id, {.kept_out = kept_out}); }
    /// The peer's next news will confirm that the master has its report of the end of a loop.
    void add_receipt(PeerId id) { ++sent_[id].receipts; }

    /// Returns whether the peer owed this confirmation.
    bool on_seen(PeerId id);
    bool may_answer_yes() const;

private:
    struct Sent {
        RunNews news;
        std::uint32_t unseen = 0;  ///< The peer owes this many NewsSeen.
        std::uint32_t receipts = 0;
    };

    void send(PeerId id, const RunNews &news);

    const Lineages &lineages_;
    Outbox &outbox_;
    std::map<PeerId, Sent> sent_;
};

}  // namespace pccl::protocol
