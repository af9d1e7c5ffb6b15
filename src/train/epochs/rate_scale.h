// The factor for the programs' learning rates in shared epochs. docs/internals/auto-diloco.md has formulas and reasons.
//
// The factor grows while the averages keep their direction, and shrinks when they do not. Its limit is the part of the
// fleet's power that the division of the accumulation leaves.
// Guarantee: a lone member has the factor 1. The results depend on agreed values only, through operations that IEEE 754 defines
// exactly, so all members get the same bits. Pure; the caller sets a FloatMode.
#pragma once

#include <cstdint>

namespace pccl::train {

/// Computes the factor by which all programs multiply their learning rate, and adapts it after each average.
struct RateScale {
    /// The fixed-point value of 1 in `gain` and in a change of the factor.
    static constexpr std::uint64_t kOne = 1U << 16U;
    static constexpr std::uint64_t kMostGain = UINT32_MAX;
    /// The change that means "this average gave no evidence". It is the largest one, because an island follows the smallest
    /// change of its groups.
    static constexpr std::uint64_t kNoEvidence = 4 * kOne;
    static constexpr std::uint64_t kHalving = kOne / 2;

    /// The factor that the evidence allows, minus 1, in units of 1 / kOne. Newcomers and checkpoints get only this field.
    std::uint64_t gain = 0;
    /// The throughput of all members relative to the fastest one. It is 1 if the run does not scale the learning rate.
    double power = 1.0;
    /// The fraction of the run that is done, from 0 to 1.
    double done = 0.0;
    /// The divisor of the programs' gradient accumulation. That part of `power` gives more updates instead of a larger factor.
    double divisor = 1.0;
    /// Whether all optimizers respond to the noise of a step with fewer batches by shorter steps, as Adam does.
    bool is_adaptive = false;

    double most_factor() const;
    bool is_active() const { return power > 1.0; }
    /// Returns the factor for the learning rate. It is below 1 only early in a run whose averages stretch() lengthens for noise.
    double factor() const;
    /// Returns the largest factor by which the outer step lengthens an average. `for_slow` is Plan::stretch, which compensates
    /// for slow members.
    double stretch(double for_slow) const;
    /// Returns the exponent to which the programs raise the decay of their optimizer's momentum.
    std::uint32_t momentum_exponent() const;
    /// Returns the share of the fleet's throughput that the factor leaves for the outer momentum to use, from 0 to 1.
    double unused_power() const;

    /// The measurements of one average from which the factor adapts. Times are in inner steps.
    struct Evidence {
        /// The cosine between the average and the outer momentum, minus the part that noise explains.
        double cosine = 0.0;
        /// The share of noise in the squared norm of the average.
        double noise = 0.0;
        /// The squared norm of a contribution divided by that of the parameters, at most 1.
        double reach = 0.0;
        /// The factor by which the norms of the contributions have grown within a round.
        double growth = 1.0;
        /// The length of a round.
        double round = 0.0;
        /// The present step of the run.
        double step = 0.0;
        /// The step at which the run ends.
        double end = 0.0;
    };
    /// Returns the number by which the learning-rate factor should be multiplied, in units of 1 / kOne.
    std::uint64_t change_for(const Evidence &evidence) const;
    void follow(std::uint64_t change);

private:
    double for_noise() const;
};

}  // namespace pccl::train
