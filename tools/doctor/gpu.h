// The check of this machine's GPUs: a short training with PyTorch, and then the streams and every kernel of each GPU.
#pragma once

#include <string>
#include <vector>

#include "doctor/checks.h"

namespace pccl::doctor {

/// Empty on a machine without NVIDIA's driver.
std::vector<Finding> check_gpus();

/// These findings and the versions, for a bug report. It names no host, user or address.
std::string report_of_gpus(const std::vector<Finding> &findings);

}  // namespace pccl::doctor
