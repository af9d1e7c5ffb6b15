// One peer of DiLoCo whose state shows where it comes from, for tests/stress/chaos/model.py.
//
// All elements of a state are equal, and are a function of its first value and its outer steps. The peer checks that, so it
// notices a mixture, a lost round and lost momentum. It saves every few outer steps, and at SIGTERM even within a join.
// Lines: "state OUTER_STEPS LINEAGE FIRST_VALUE" after a join and an outer step, "saved OUTER_STEPS", "joined",
// "removed WHY", "wrong WHY" and "fatal WHY".
#pragma once

#include "churn/options.h"

namespace pccl::churn {

/// Exit status of the process: 0 after SIGTERM.
int run_lineage_trainer(const Options &options);

}  // namespace pccl::churn
