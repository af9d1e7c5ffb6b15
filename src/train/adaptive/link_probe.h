// Finds the members whose links are far slower than the others'. An average cannot show them: it ends together at all members.
//
// Each member exchanges a message with up to four others, twice. Its time is that in which half of its messages have crossed in
// each direction, so a slow partner does not make it slow. The second time, slow members have fast partners.
// Guarantee: the probe ends the same way at all members. Blocks.
#pragma once

#include "train/run/collectives.h"
#include "train/schedule/planner.h"

namespace pccl::train {

struct LinkProbe {
    LinkMeasures links;           ///< equal at all members
    std::uint64_t slow_peer = 0;  ///< the number of the slowest member
    std::size_t bytes = 0;        ///< of a message
    double own_s = 0.0;

    bool is_slow() const { return own_s > links.others_s; }
};

/// `speed`: this member's steps for each step of the run.
Result<LinkProbe> probe_links(Collectives &collectives, const Plan &plan, double speed);

/// The time of a reduction of a few bytes, at the member that has waited least for the others.
Result<double> probe_delay_s(Collectives &collectives);

}  // namespace pccl::train
