// The host memory that a trainer will fill, and the refusal of a model that does not fit. Pure.
#pragma once

#include <cstdint>

#include "base/result.h"
#include "train/state/layout.h"

namespace pccl::train {

/// The bytes of the outer state that training with other peers writes. The pages of the rest take no memory.
std::uint64_t filled_bytes(const pcclTrainerConfig_t &config, const Layout &layout, bool parameters_on_host);

/// An error with the settings that reduce the need, if it exceeds `available`.
Status check_fit(const pcclTrainerConfig_t &config, const Layout &layout, bool parameters_on_host, std::uint64_t available);

}  // namespace pccl::train
