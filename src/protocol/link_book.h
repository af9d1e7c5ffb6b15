// The master's record of the links between peers (link_plan.h chooses the pairs): the current attempt of each, its dialler, its
// failures and its bandwidth.
//
// Guarantee: a pair that could not be linked tries its other paths (path_memory.h) and the other side as dialler, and is then
// left down, so that a ring around it is found. A link that is down is tried again after a minute. A link that broke repeatedly
// within ten minutes is part of a ring only if no ring exists without it. The same holds for a relayed link.
//
// Invariants, for every link: `tries` <= kMaxTries and `breaks` <= kMaxBreaks; an `up` link was reported up by both ends, has no
// failed tries and no reason to be down; a `dialing` link was not reported up by both ends. The attempts of a pair have growing
// numbers, even if it was closed in between. Pure. The master's thread runs it.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/time.h"
#include "protocol/path_memory.h"
#include "protocol/sites.h"
#include "topology/ring.h"
#include "topology/sparse_ring.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// Members of the largest group in which every two have a link, unless MasterOptions::links sets another number.
inline constexpr std::size_t kMostMeshed = 24;

class LinkBook {
public:
    /// `mesh`: members of the largest group in which every two have a link.
    explicit LinkBook(std::size_t mesh = kMostMeshed) : mesh_(mesh) {}

    /// A link that is down is tried again after this time.
    static constexpr Duration kRetryAfter = std::chrono::minutes(1);

    enum class State { dialing, up, down };
    /// The progress of an attempt, or of a trial, between hosts that may be behind routers.
    struct Search {
        std::optional<wire::PunchOffer> offer;  ///< of the end that was ready first
        bool punched = false;
        bool needs_relay = false;  ///< and none has been there
        std::uint64_t relay = 0;   ///< the connection of the relay that was ordered
    };
    struct Trial {
        std::uint32_t number = 0;  ///< of the last one
        bool open = false;
        Search search;
        Time next;
        Duration interval{};
    };
    struct Link {
        State state = State::dialing;
        std::uint32_t attempt = 0;
        PeerId dialler;
        int tries = 0;   ///< attempts since it was last up
        int breaks = 0;  ///< times it broke; reset after kForgiveAfter without a break
        Time broke_at;
        Time down_since;
        bool first_up = false, second_up = false;      ///< reported by the peer with the smaller id, by the other one
        std::string why;                               ///< why it is not up
        std::uint32_t round_trip_us = 0;               ///< the longer of the two ends' measurements
        std::uint32_t least_round_trip_us = 0;         ///< the shorter one
        double mbit_forth = 0, mbit_back = 0;          ///< first to second, second to first; 0: not measured
        Time wanted;                                   ///< when a peer last requested it; 0: never
        wire::Way way = wire::Way::direct;             ///< while it is up
        wire::Records records = wire::Records::plain;  ///< while it is up
        Search search;
        Trial trial;
        PathMemory paths;

        bool relayed() const { return state == State::up && way == wire::Way::relayed; }
    };
    using Pair = std::pair<PeerId, PeerId>;  ///< the smaller id first

    /// `any`: all links that are up. `steady`: those that have not broken repeatedly within the last ten minutes. `direct`: the
    /// steady ones that need no relay.
    enum class Trust { direct, steady, any };

    /// An attempt to make a link. The master must send both peers an OpenLink with this number.
    struct Attempt {
        PeerId first, second, dialler;
        std::uint32_t number = 0;
    };

    /// Starts the first or the next attempt to link two peers.
    Attempt open(PeerId a, PeerId b, PeerId dialler);

    /// The change that a report caused.
    struct Change {
        enum class Kind {
            stale,   ///< nothing: it is about an unknown pair, an older attempt or a link that is down already
            up,      ///< one end is up, or both
            failed,  ///< the link broke or could not be made
        } kind = Kind::stale;
        bool was_up = false;           ///< failed: it had been up
        std::optional<Attempt> retry;  ///< failed: the next attempt. None: the link stays down
    };
    /// `is_last_try`: if a link that has never broken could not be made, it stays down.
    Change report(Time now, PeerId from, const wire::LinkReport &report, bool is_last_try = false,
                  const PathMemory::Relays &relays = {});
    /// As PathMemory::learn_rate(). The link must exist.
    bool learn_rate(PeerId a, PeerId b, double mbit_per_s) { return link(a, b).paths.learn_rate(mbit_per_s); }

    /// Null: the pair is not in this attempt or trial.
    Search *search(PeerId a, PeerId b, std::uint32_t attempt);
    /// Starts a trial for the relayed links that have waited for long enough. The interval of a pair doubles each time.
    std::vector<Attempt> begin_trials(Time now);
    /// The trial has found a direct path. False: the pair is not in this trial.
    bool end_trial(PeerId a, PeerId b, std::uint32_t attempt);

    /// Starts an attempt for every link that has been down for long enough.
    std::vector<Attempt> retry_down(Time now, Duration long_enough = kRetryAfter);
    /// Starts an attempt for a link that went down before `freeze_began`. Each pair gets one per freeze, recorded in `retried`.
    std::optional<Attempt> reopen(PeerId a, PeerId b, Time freeze_began, std::set<Pair> &retried);
    /// Does that for all links between two of `ids`, which are in ascending order.
    std::vector<Attempt> reopen_all(const std::vector<PeerId> &ids, Time freeze_began, std::set<Pair> &retried);

    /// A peer has requested the link.
    void want(PeerId a, PeerId b, Time now) { link(a, b).wanted = now; }
    /// Deletes the links for which `unused` is true. Returns their ends.
    std::vector<Pair> close(const std::function<bool(const Pair &, const Link &)> &unused);
    /// Deletes the links of a peer. Returns the peers at their other ends.
    std::vector<PeerId> remove(PeerId id);
    /// Makes sure that the pair has an entry, so that remove() of one returns the other.
    void add(PeerId a, PeerId b) { link(a, b); }

    /// Takes over the state that both ends reported to a restarted master. A link that is not up needs open() next.
    void restore(PeerId a, PeerId b, const wire::KnownLink &forth, const wire::KnownLink &back);
    void restore_bandwidth(PeerId first, PeerId second, double mbit_forth, double mbit_back);

    /// The links between `ids` that are up. A round trip is the shorter of the two ends' measurements, which a busy host has
    /// lengthened less.
    std::vector<MeasuredLink> measured(const std::vector<PeerId> &ids) const;
    /// Mbit/s as probed; 0: not measured.
    double bandwidth(PeerId from, PeerId to) const;
    /// Ignores an unknown pair, and a value that is not a positive number.
    void set_bandwidth(PeerId from, PeerId to, double mbit_per_s);

    const Link *find(PeerId a, PeerId b) const;
    const std::map<Pair, Link> &all() const { return links_; }
    bool is_up(PeerId a, PeerId b) const;
    bool usable(PeerId a, PeerId b, Trust trust, Time now) const;
    /// True if no link between the two is being made.
    bool settled(PeerId a, PeerId b) const;
    /// True if no link between two of `ids`, which are in ascending order, is being made.
    bool all_settled(const std::vector<PeerId> &ids) const;
    /// Its links in any state, by their other end.
    const std::map<PeerId, const Link *> &of(PeerId id) const {
        static const std::map<PeerId, const Link *> kNone;
        const auto ends = ends_.find(id);
        return ends == ends_.end() ? kNone : ends->second;
    }
    /// The peers to which it has a link that is up.
    std::vector<PeerId> linked_to(PeerId id) const;
    /// True if every two of `ids` have a link that is up, and the group is small enough to rely on that. Relayed links count
    /// only where the ring has all pairs.
    bool full_mesh(const std::vector<PeerId> &ids) const;
    /// The best ring of steady links over `ids`, which are in ascending order; if there is none, the best ring of any links.
    /// None: no ring exists or, in a group that is not meshed, none was found. `left_out` then receives the peers without a
    /// place, if the group is not meshed. `places`: of `ids`, to estimate the links that were not measured.
    std::optional<std::vector<PeerId>> best_ring(const std::vector<PeerId> &ids, Time now,
                                                 std::vector<PeerId> *left_out = nullptr, const Places &places = {}) const;
    /// As above, with `estimate` for the links that were not measured.
    std::optional<std::vector<PeerId>> best_ring_by(const std::function<double(std::size_t, std::size_t)> &estimate,
                                                    const std::vector<PeerId> &ids, Time now,
                                                    std::vector<PeerId> *left_out = nullptr) const;
    /// True if best_ring() finds a ring. Much cheaper, because it does not compare rings.
    bool has_ring(const std::vector<PeerId> &ids, Time now) const;
    /// Facts about the paths of a ring that all its members share.
    wire::PathFacts path_facts(const std::vector<PeerId> &ring, const Places &places = {}) const;

    /// Aborts through PCCL_ASSERT, or throws, where an invariant of the head comment does not hold.
    void check_invariants() const;

private:
    Link &link(PeerId a, PeerId b);
    static bool steady(const Link &link, Time now);
    static bool usable(const Link &link, Trust trust, Time now) {
        if (trust == Trust::any) return link.state == State::up;
        return steady(link, now) && (trust == Trust::steady || !link.relayed());
    }
    /// The Mbit/s to assume between two positions of a list of peers, if their link was not measured.
    using Estimate = std::function<double(std::size_t, std::size_t)>;
    topology::Matrix matrix(const std::vector<PeerId> &ids, const Estimate &estimate, Trust trust, Time now) const;
    topology::SparseLinks sparse(const std::vector<PeerId> &ids, const Estimate &estimate, Trust trust, Time now) const;
    using Order = std::optional<std::vector<std::size_t>>;  ///< positions in a list of peers
    using Solver = Order (*)(const topology::Matrix &);
    Order ring_of(const std::vector<PeerId> &ids, const Estimate &estimate, Solver solve, Time now,
                  std::vector<std::size_t> &left_out) const;

    std::size_t mesh_;
    std::map<Pair, Link> links_;
    std::map<PeerId, std::map<PeerId, const Link *>> ends_;  ///< the links of each peer, by their other end
    std::uint32_t closed_attempts_ = 0;                      ///< the largest number of an attempt of a closed link
};

}  // namespace pccl::protocol
