// The rates that operations have reached on links, and the rates that follow from them for the other pairs.
//
// An operation can leave a link idle, so a rate is a lower bound, and the highest recent one counts. Pure. The master's thread
// runs it.
#pragma once

#include <map>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/time.h"
#include "protocol/sites.h"
#include "wire/messages.h"

namespace pccl::protocol {

class LearnedRates {
public:
    void report(Time now, PeerId from, PeerId to, double mbit_per_s);
    void forget(PeerId id);
    /// True if each of these peers has reported a rate. A peer that wants a fixed order of summation reports none.
    bool covers(const std::vector<PeerId> &ids) const;

    /// Gives a rate to the links between `ids` that have none, as far as it is known or follows from a slow host.
    void fill_in(const std::vector<PeerId> &ids, std::vector<MeasuredLink> &links) const;
    /// Sets the rates of `facts` for these sites of `ids`. False: they are not known.
    bool describe(const std::vector<PeerId> &ids, const Places &places, wire::PathFacts &facts) const;

private:
    struct Peak {
        double earlier = 0, current = 0;  ///< of two periods
        Time since;
    };
    double rate(PeerId from, PeerId to) const;
    /// Of the slower direction among those that are known.
    double between(PeerId a, PeerId b) const;

    std::map<std::pair<PeerId, PeerId>, Peak> peaks_;
};

}  // namespace pccl::protocol
