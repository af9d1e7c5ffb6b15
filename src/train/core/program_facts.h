// The facts that a program has given its trainer, and the count of its steps. Pure.
#pragma once

#include <cstdint>

#include "train/core/trainer_interface.h"

namespace pccl::train {

struct ProgramFacts {
    /// Each field has the last value that the program has given it.
    Setup setup{.driver = Driver::program};
    /// Each field has the last value that the program has reported.
    StepReport reported;
    ProgramHooks hooks;
    /// The inner step at which the program ends, or 0 if that is not known.
    std::uint64_t run_steps = 0;
    /// The steps that this program has made, including those outside the run.
    std::uint64_t steps_made = 0;
    /// The value of `steps_made` when this peer last entered the run.
    std::uint64_t steps_at_entry = 0;
    /// The sum of the program's weights since the last contribution.
    double weight = 0.0;
    bool weight_given = false;
    WeightUnit weight_unit = WeightUnit::batches;

    double data_weight() const { return setup.data_weight.value_or(0.0); }
    bool scales_rate() const { return setup.scales_rate.value_or(false); }
};

}  // namespace pccl::train
