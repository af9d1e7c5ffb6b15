// Arithmetic on an outer state in the memory of a device, by that device. See train/compute/arithmetic.h.
#pragma once

#include <memory>
#include <vector>

#include "train/compute/arithmetic.h"

namespace pccl::train {

/// The parameters must be on the same device.
Result<std::unique_ptr<Arithmetic>> make_device_arithmetic(device::Place device, const std::vector<Parameter> &parameters,
                                                           void *stream);

}  // namespace pccl::train
