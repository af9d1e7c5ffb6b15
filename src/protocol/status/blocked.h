// Finds the calls in which members wait for others, as the input of the diagnosis. Pure.
#pragma once

#include "protocol/status/run_snapshot.h"

namespace pccl::protocol {

/// Returns the value for RunSnapshot::blocked. It reads the peers and the groups of `run`. All durations end at `now`.
Snapshot blocked_calls(const RunSnapshot &run, Time now);

}  // namespace pccl::protocol
