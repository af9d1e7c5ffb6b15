// The rates that operations have reached on links, and the rates that follow from them for the other pairs.
//
// An operation can leave a link idle, so a rate is a lower bound, and the highest recent one counts. Pure. The master's thread
// runs it.
#pragma once

#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/time.h"
#include "protocol/link_book.h"
#include "protocol/sites.h"
#include "wire/messages.h"

namespace pccl::protocol {

class LearnedRates {
public:
    void report(Time now, PeerId from, PeerId to, double mbit_per_s, bool is_limit = false);
    void forget(PeerId id);
    /// True if each of these peers has reported a rate. A peer that wants a fixed order of summation reports none.
    bool covers(const std::vector<PeerId> &ids) const;

    /// Gives a rate to the links between `ids` that have none, as far as it is known or follows from a slow host.
    void fill_in(const std::vector<PeerId> &ids, std::vector<MeasuredLink> &links) const;
    /// Returns the ring over `ids`, which are in ascending order, that the rates favour. A link that has never limited an
    /// operation counts as the fastest one, so rings try it. Returns none if no link is known to be much slower than another, or
    /// if members share a site or a host, because keeping those together orders the ring.
    std::optional<std::vector<PeerId>> best_ring(const std::vector<PeerId> &ids, const Places &places, const LinkBook &links,
                                                 Time now) const;
    /// Returns whether best_ring() promises to be much faster than `ring`. That needs a link of `ring` which has shown its limit,
    /// so a group's trials end. It is false after probes, which have measured all links.
    bool knows_better_ring(const std::vector<PeerId> &ring, const Places &places, const LinkBook &links, Time now) const;
    /// Sets the rates of `facts` for these sites of `ids`. False: they are not known.
    bool describe(const std::vector<PeerId> &ids, const Places &places, wire::PathFacts &facts) const;

private:
    struct Peak {
        double earlier = 0, current = 0;  ///< of two periods
        Time since;
        bool is_limit = false;
    };
    double rate(PeerId from, PeerId to) const;
    bool is_limit(PeerId from, PeerId to) const;
    /// Returns the rate of a pair. It is that of the slower direction only if that has limited an operation, and a host is
    /// slow in that direction.
    double between(PeerId a, PeerId b) const;
    /// Returns the rate at which the link has limited an operation, in this direction or else in the other one, or `fastest`.
    double hope(PeerId from, PeerId to, double fastest) const;
    double fastest_among(const std::vector<PeerId> &ids) const;

    std::map<std::pair<PeerId, PeerId>, Peak> peaks_;
};

}  // namespace pccl::protocol
