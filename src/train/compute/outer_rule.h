// The step of the outer optimizer on a run of elements, and the penalty for staleness.
//
// Guarantee: a step on many elements gives the same result as steps on its parts. The penalty is a function of the shared state
// only.
#pragma once

#include <cstddef>
#include <cstdint>

#include <pccl/train.h>

#include "train/compute/step_factors.h"
#include "train/settings/method_table.h"
#include "train/simd/vector.h"
#include "train/state/outer_state.h"

namespace pccl::train {

class OuterRule {
public:
    explicit OuterRule(const pcclTrainerConfig_t &config)
        : config_(config), penalized_(traits_of(config).outer_step == OuterStep::penalized) {}

    bool has_momentum() const { return config_.outer_optimizer != pcclOuterSgd; }
    const pcclTrainerConfig_t &config() const { return config_; }

    /// Changes parameters `p` and momentum `v` (NULL if there is none) by the averaged pseudo-gradient `g`. With pcclMethodCO2
    /// returns the sum of the squares of p's changes.
    double step(float *p, float *v, const float *g, const StepFactors &factors, std::size_t count) const;

    /// As step(), for a part of a fragment. If measures_moves(), the squares are added to `moved`.
    void step(float *p, float *v, const float *g, const StepFactors &factors, std::size_t count, SumOfSquares &moved) const;
    float push_of(const StepFactors &factors) const {
        return config_.outer_optimizer == pcclOuterAuto ? factors.push : factors.momentum;
    }
    bool measures_moves() const { return penalized_; }
    /// True if no step overflows whose operands are all below kSmallMagnitude.
    static bool is_tame(const StepFactors &factors);
    /// The first element whose new parameter or momentum would not be finite; `count` if all would be finite. Changes nothing.
    std::size_t first_overflow(const float *p, const float *v, const float *g, const StepFactors &factors,
                               std::size_t count) const;

    /// The factors of the next step, except for pcclOuterAuto (auto_rule.h).
    StepFactors factors(const Counters &counters) const;
    /// The factors that the configuration does not give, in one word, for a peer that repeats the step.
    std::uint64_t pack(const StepFactors &factors) const;
    StepFactors unpack(std::uint64_t word) const;

    /// Records how far the outer parameters have moved, for later penalties. `squares` is the sum of the squares of all changes.
    void moved(Counters &counters, double squares) const;

private:
    double penalty(const Counters &counters) const;
    static bool is_safe(const float *p, const float *v, const float *g, const StepFactors &factors, std::size_t count);

    const pcclTrainerConfig_t config_;
    const bool penalized_;
};

}  // namespace pccl::train
