// A trainer's configuration: defaults, checks, and a description that peers compare to detect configurations that differ. Pure.
//
// The differences between methods are in the method table (train/settings/method_table.h).
#pragma once

#include <cstddef>
#include <string>

#include <pccl/train.h>

#include "base/structures.h"
#include "train/settings/method_table.h"

namespace pccl {

template <> struct Growing<pcclTrainerConfig_t> {  // train::set_defaults() sets the defaults, which depend on the method
    static constexpr const char *name = "pcclTrainerConfig_t", *init = "pcclTrainerConfigInit";
    static constexpr std::size_t least = offsetof(pcclTrainerConfig_t, sync_every);
};

template <> struct Growing<pcclTrainerStatus_t> {
    static constexpr const char *name = "pcclTrainerStatus_t", *init = "pcclTrainerStatusInit";
    static constexpr std::size_t least = offsetof(pcclTrainerStatus_t, world_size);
    static void set_defaults(pcclTrainerStatus_t &status) { status.lr_factor = status.momentum_exponent = 1.0; }
};

namespace train {

/// Sets all fields to the defaults of a method, with the outer settings of its paper. False if the method does not exist.
bool set_defaults(pcclTrainerConfig_t &config, const pcclMethod_t &method);

/// Marks the outer optimizer, its rate and its momentum as not set, so that read_config() can see which ones the program sets.
void leave_outer_step_open(pcclTrainerConfig_t &config);

/// The failure for a method that does not exist.
Status unknown_method(const pcclMethod_t &method);

/// Copies and checks a caller's configuration. Fields that are missing in the caller's version of the header get their defaults.
Status read_config(const pcclTrainerConfig_t *config, pcclTrainerConfig_t &out);

/// The settings that must be the same at all peers, as text of at most 1000 bytes.
std::string describe(const pcclTrainerConfig_t &config);

/// A warning about settings that have no effect, or with which training is likely to diverge; "" if there is none.
std::string warning(const pcclTrainerConfig_t &config);

}  // namespace train
}  // namespace pccl
