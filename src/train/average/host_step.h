// The outer step on a state in host memory, in one pass and on several cores.
//
// Each block of the state is stepped, copied to the program's parameters and hashed while it is in the cache. A state that keeps
// a survey (outer_state.h) and an average that is known to be small need no earlier pass to rule out an overflow.
//
// Guarantee: the bits of OuterRule::step() on the whole fragment, with any number of threads.
#pragma once

#include "train/average/stored_average.h"
#include "train/compute/device_bus.h"
#include "train/compute/outer_rule.h"

namespace pccl::train {

struct HostStep {
    const OuterRule &rule;
    OuterState &state;
    const Fragment &fragment;
    const StoredAverage &average;
    StepFactors factors;
    const std::vector<Parameter> *parameters;  ///< in host memory; they get the new values. NULL: none do
    DeviceBus *bus = nullptr;                  ///< in place of `parameters`, if one is on a device. The caller drains it

    /// As Arithmetic::step().
    std::size_t make(double &squares) const;
};

}  // namespace pccl::train
