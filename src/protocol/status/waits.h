// The waits of members that have no fault as their cause: for whom they wait, why, and how far that peer is.
//
// Each is a Finding, so the status and the log have the same words. diagnosis.h has the faults, and lineages.h the wait
// for lost members.
#pragma once

#include "protocol/status/run_snapshot.h"

namespace pccl::protocol {

/// "peer 3 (lab-3)".
std::string label(const PeerReports &reports, PeerId id);
/// "peer 1, peer 2, peer 3, peer 4 and 5 more".
std::string peers_text(const std::vector<PeerId> &ids);
/// How far a member with a SyncPlan is.
std::string pull_text(const RunSnapshot &run, PeerId id);

/// The reason why a newcomer is not a member yet.
struct Awaited {
    enum class Cause : std::uint8_t { admission, state, no_link, links, island, newcomers } cause;
    std::string text;
};
Awaited awaited_by(const RunSnapshot &run, const RunSnapshot::Peer &newcomer);

/// All present waits, however short. Causes come before the waits that they can cause.
std::vector<Finding> waits(const RunSnapshot &run);
/// The calls without progress that the members report, by what they wait for.
std::vector<Finding> long_waits(const RunSnapshot &run);

}  // namespace pccl::protocol
