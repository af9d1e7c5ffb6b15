// The check of this machine's GPUs: it loads PCCL's library for them, and runs a kernel on each.
#pragma once

#include <vector>

#include "doctor/checks.h"

namespace pccl::doctor {

/// Empty on a machine without NVIDIA's driver.
std::vector<Finding> check_gpus();

}  // namespace pccl::doctor
