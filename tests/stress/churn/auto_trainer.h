// One peer of AutoDiLoCo, for tests/stress/chaos/auto_diloco.py. Its averages are quantized, and a newcomer fetches the state.
//
// Each step adds 1 or -1 to each element, in a pattern that all peers share. So each fragment is a multiple of that pattern, its
// *height*, whatever the plan is. The peer checks every element against the height, in the outer parameters and in its own.
// Lines: "state OUTER_STEPS HASH HEIGHT..." after an outer step, "stepped", "joined", "left" (for a slow link), "removed WHY",
// "wrong WHY" and "fatal WHY".
#pragma once

#include "churn/options.h"

namespace pccl::churn {

/// Exit status of the process: 0 after SIGTERM, and after it has left the run.
int run_auto_trainer(const Options &options);

}  // namespace pccl::churn
