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

/// The arguments of one outer step on a fragment in host memory.
struct HostStep {
    const OuterRule &rule;
    OuterState &state;
    const Fragment &fragment;
    const StoredAverage &average;
    StepFactors factors;
    /// The program's parameters in host memory, which get the new values. If it is NULL, the step does not write them.
    const std::vector<Parameter> *parameters;
    /// Copies the new values to the program instead of `parameters`, if any parameter is on a GPU. The caller must drain it.
    DeviceBus *bus = nullptr;

    /// Makes the outer step, like Arithmetic::step(), and returns `fragment.count`. If an element would overflow, it changes
    /// nothing and returns that element's index. `squares` gets the squared norm of the move, if the rule measures it.
    std::size_t make(double &squares) const;
};

}  // namespace pccl::train
