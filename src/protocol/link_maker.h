// Makes the links between peers: it orders each attempt from both ends, and follows their reports.
//
// LinkPlan chooses the pairs, LinkQueue paces the attempts, and LinkBook records the results. For peers behind routers, this
// class also times simultaneous opens, orders relays, and starts trials of a direct path.
//
// Guarantee: it never replaces a link between two members that is up, because an operation can be using it. It returns such
// pairs, and the caller opens them when no operation is in flight. Invariant: links and plans name only peers that were added
// and not removed. Pure. The master's thread runs it.
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "protocol/candidates.h"
#include "protocol/link_book.h"
#include "protocol/link_plan.h"
#include "protocol/link_queue.h"
#include "protocol/outbox.h"
#include "protocol/recovery.h"
#include "protocol/relay_pool.h"
#include "protocol/ring_layout.h"

namespace pccl::protocol {

/// A peer as an end of links.
struct LinkEnd {
    GroupId group;
    Location location{};
    std::uint32_t lanes = 0;
    std::uint64_t site = 0;  ///< wire::Hello describes it.
    bool is_member = false;
    bool proves_links = false;  ///< It can be behind a tunnel that drops large packets.
};

class LinkMaker {
public:
    using Pair = LinkBook::Pair;

    /// `random` returns unguessable secrets. Permits for relays are numbered from `first_permit`.
    LinkMaker(const MasterOptions &options, Outbox &outbox, const RelayPool &relays, std::function<Secret()> random,
              std::uint64_t first_permit);

    /// Returns the peers that the plan links with the new one. The caller opens those links.
    std::vector<PeerId> add(PeerId id, const LinkEnd &end);
    void admit(PeerId id) { ends_.at(id).is_member = true; }
    /// The peer has come back on another connection.
    void relocate(PeerId id, const Location &location) { ends_.at(id).location = location; }
    /// Closes the peer's links. The caller must call replace_removed() when all peers that leave together are removed.
    void remove(Time now, PeerId id);
    /// Opens the planned links that take the place of those of removed peers.
    void replace_removed(Time now);

    bool contains(PeerId id) const { return ends_.contains(id); }
    const LinkEnd &end_of(PeerId id) const { return ends_.at(id); }
    const LinkBook &book() const { return book_; }
    const LinkPlan &plan_of(GroupId group) const { return plans_.at(group); }
    /// Returns the end of the reason why no ring includes a peer: each path of its links with its result, and what to do.
    std::string failed_paths(PeerId id) const;

    /// Starts the first or the next attempt to link two peers.
    void open(Time now, PeerId a, PeerId b, PeerId dialler) { start(now, book_.open(a, b, dialler)); }
    /// Opens the link if the pair has none, and keeps it from being closed as idle.
    void want(Time now, PeerId from, PeerId to);
    /// Links peers of a large group that fit into no ring with the next ones in the order of joining. It returns false if they
    /// have been linked with all others, or with as many as a peer may try.
    bool link_more(Time now, const std::vector<PeerId> &ids);
    /// Starts the attempts of LinkBook::reopen_all(), and returns whether there were any.
    bool reopen_all(Time now, const std::vector<PeerId> &ids, Time freeze_began, std::set<Pair> &retried);
    /// Tries the links again that have been down for long enough.
    void retry_down(Time now, Duration long_enough);
    /// Gives a new relay to the attempts that wait for one, and tries all links again that are down.
    void use_new_relay(Time now);
    /// Starts trials of a direct path for relayed links.
    void begin_trials(Time now);
    /// Lets attempts begin that wait for others whose ends have been silent for long.
    void advance(Time now);
    /// The link between `a` and `b` fell silent or drops large packets, and the cause can be a tunnel at one of them. Each of its
    /// other links would cost a further timeout, so the links of both are made again with a proof. It returns those between
    /// members.
    std::vector<Pair> prove_links(Time now, PeerId a, PeerId b);
    /// Closes links that are not planned and that no member has requested lately, and returns whether there were any. No
    /// operation may be in flight in the groups `quiet`, and their members must receive this before they can begin one.
    bool close_idle(Time now, const std::map<GroupId, const RingLayout *> &quiet);

    /// What a report has changed.
    struct Outcome {
        LinkBook::Change::Kind kind = LinkBook::Change::Kind::stale;
        bool broke = false;            ///< The link had been up.
        std::string why{};             ///< It is set if the link has failed.
        std::vector<Pair> to_renew{};  ///< These links between members must be made again.
    };
    /// The report must not be about a trial.
    Outcome on_report(Time now, PeerId from, wire::LinkReport report);
    /// Returns whether the trial has found a direct path, so that the link must be made again.
    bool on_trial_report(PeerId from, const wire::LinkReport &report);
    /// Returns whether the report is about a link without a relay whose other end no longer answered.
    bool fell_silent(PeerId from, const wire::LinkReport &report) const;
    /// A slow link between hosts that share a second LAN tries that one, and keeps the faster of the two. It returns whether the
    /// link must be made again for that.
    bool on_rate(PeerId from, const wire::LinkRate &rate);
    /// Makes a link between two members of a large group that have none.
    void on_request(Time now, PeerId from, const wire::RequestLink &request);
    void on_punch_offer(PeerId from, const wire::PunchOffer &offer);
    void on_need_relay(PeerId from, const wire::NeedRelay &need);
    void set_bandwidth(PeerId from, PeerId to, double mbit_per_s) { book_.set_bandwidth(from, to, mbit_per_s); }

    /// Takes over a measurement from the journal.
    void restore_bandwidth(const PathRecord &path);
    /// A member has reported this link to a restarted master, and must be sent CloseLink when the other end is removed.
    void restore_pair(PeerId a, PeerId b) { book_.add(a, b); }
    /// Keeps the links that both ends report as up to a restarted master, and opens the other planned ones again. If an operation
    /// of `epoch` may have used one of those, it returns the reason to end the epoch. Otherwise it returns "".
    std::string resume(Time now, GroupId group, const RingLayout &layout, ViewNumber epoch, const RecoveryReports &reports);

    void check_invariants() const;

private:
    void start(Time now, const LinkBook::Attempt &attempt);
    void begin_attempts(Time now);
    void order_link(const LinkBook::Attempt &attempt);
    void order_relay(const Pair &pair);
    bool lacks_relay(PeerId a, PeerId b) const;

    const MasterOptions &options_;
    Outbox &outbox_;
    const RelayPool &relays_;
    std::function<Secret()> random_;
    std::uint64_t next_permit_;
    std::map<PeerId, LinkEnd> ends_;
    std::map<GroupId, LinkPlan> plans_;
    LinkBook book_;
    LinkQueue queue_;
    std::vector<Pair> replacements_;  ///< The next replace_removed() opens them.
    Time next_look_at_idle_;
};

}  // namespace pccl::protocol
