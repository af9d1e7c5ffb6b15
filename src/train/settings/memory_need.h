// Estimates the host memory that a trainer will use, and refuses a model that does not fit. Pure.
#pragma once

#include <cstdint>

#include "base/result.h"
#include "train/state/layout.h"

namespace pccl::train {

/// Returns the bytes of the outer state that training with other peers writes. The pages of the rest take no memory.
std::uint64_t filled_bytes(const pcclTrainerConfig_t &config, const Layout &layout, bool parameters_on_host);

/// Fails if the outer state needs more than `available` bytes. The error names the settings that would reduce the need.
Status check_fit(const pcclTrainerConfig_t &config, const Layout &layout, bool parameters_on_host, std::uint64_t available);

}  // namespace pccl::train
