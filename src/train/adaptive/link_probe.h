// Finds the members whose links are far slower than the others'. An average cannot show them: it ends together at all members.
//
// Each member exchanges a message with up to four others, twice. Its time is that in which half of its messages have crossed in
// each direction, so a slow partner does not make it slow. Guarantee: the probe ends the same way at all members. Blocks.
#pragma once

#include "train/run/collectives.h"
#include "train/schedule/planner.h"

namespace pccl::train {

struct LinkProbe {
    LinkMeasures links;           ///< equal at all members
    std::uint64_t slow_peer = 0;  ///< the largest number of a slow member
    bool is_slow = false;         ///< this member is one of them
};

/// `bytes` and `average_s` are those of an average. `speed`: this member's steps for each step of the run.
Result<LinkProbe> probe_links(Collectives &collectives, std::size_t bytes, double average_s, double speed);

}  // namespace pccl::train
