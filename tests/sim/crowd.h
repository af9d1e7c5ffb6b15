// Large runs: thousands of peers join a master at once, and some are lost. The state machines are the real ones; the peers only
// join, update and synchronize shared state, because a modelled operation of n peers takes n^2 events.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "base/time.h"

namespace pccl::sim {

struct CrowdOptions {
    std::size_t peers = 1000;
    std::uint64_t seed = 1;
    /// Some peers die while they join, and the master's process is paused again and again.
    bool storm = false;
    Duration round_trip = std::chrono::milliseconds(100);
};

struct CrowdReport {
    std::vector<std::string> violations;
    std::size_t members = 0;       ///< in the last view
    Duration joined{};             ///< from the first start until every member has the view with all of them
    Duration lost{};               ///< from the loss of a member until every other one has its next view
    Duration synchronized{};       ///< a first synchronization of shared state, in which all members have different content
    std::size_t views = 0;         ///< published until all had joined
    std::size_t most_links = 0;    ///< of one peer
    std::size_t master_bytes = 0;  ///< memory of the master for each peer
    std::uint64_t events = 0;
};

CrowdReport run_crowd(const CrowdOptions &options);

}  // namespace pccl::sim
