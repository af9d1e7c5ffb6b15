// One peer of async DiLoCo, with a state so large that a newcomer catches up in the background. It reports lines as trainer.h
// describes them; HASH is of the outer parameters.
#pragma once

#include "churn/options.h"

namespace pccl::churn {

/// Exit status of the process: 0 after SIGTERM.
int run_diloco_trainer(const Options &options);

}  // namespace pccl::churn
