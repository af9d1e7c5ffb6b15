// Finds the members whose links are far slower than the others'. An average cannot show them: it ends together at all members.
//
// Each member exchanges a message with up to four others, twice. Its time is that in which half of its messages have crossed in
// each direction, so a slow partner does not make it slow. The second time, slow members have fast partners.
// Guarantee: the probe ends the same way at all members. Blocks.
#pragma once

#include "train/run/collectives.h"
#include "train/schedule/planner.h"

namespace pccl::train {

/// The result of a measurement of all members' links.
struct LinkProbe {
    /// The split of the members into slow ones and the others. It is equal at all members.
    LinkMeasures links;
    /// The peer id of the slowest member.
    std::uint64_t slow_peer = 0;
    /// The size of each message of the probe.
    std::size_t bytes = 0;
    /// The time that this member needed to exchange its messages.
    double own_s = 0.0;

    bool is_slow() const { return own_s > links.others_s; }
};

/// Measures the links of all members, and finds the slow ones. `speed` is this member's steps for each step of the run.
Result<LinkProbe> probe_links(Collectives &collectives, const Plan &plan, double speed);

/// Measures the network's latency: the time of an all-reduce of a few bytes, at the member that has waited least for the others.
Result<double> probe_delay_s(Collectives &collectives);

}  // namespace pccl::train
