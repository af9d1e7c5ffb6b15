// The factor for the programs' learning rates in shared epochs. docs/internals/auto-rules.md has formulas and reasons.
//
// The factor grows while the averages keep their direction, and shrinks when they do not. Its limit is the part of the
// fleet's power that the division of the accumulation leaves.
// Guarantee: a lone member has the factor 1. The results depend on agreed values only, through operations that IEEE 754 defines
// exactly, so all members get the same bits. Pure; the caller sets a FloatMode.
#pragma once

#include <cstdint>

namespace pccl::train {

struct RateScale {
    /// The unit of `gain` and of a change.
    static constexpr std::uint64_t kOne = 1U << 16U, kMostGain = UINT32_MAX;
    /// An island follows the smallest change of its groups, so a group without evidence has the largest.
    static constexpr std::uint64_t kNoEvidence = 4 * kOne, kHalving = kOne / 2;

    std::uint64_t gain = 0;    ///< the factor that the evidence allows, less 1. Newcomers and checkpoints have only this
    double power = 1.0;        ///< the samples of all members for each one of the fastest; 1 if the run does not scale
    double done = 0.0;         ///< the share of the run
    double divisor = 1.0;      ///< of the programs' accumulation; that part of the power gives more updates instead of a factor
    bool is_adaptive = false;  ///< all optimizers answer the noise of a divided step with shorter steps, as Adam does

    double most_factor() const;
    bool is_active() const { return power > 1.0; }
    /// It is below 1 only early in a run whose averages stretch() lengthens for noise.
    double factor() const;
    /// The most by which an average is lengthened. `for_slow` is the plan's value for slow members.
    double stretch(double for_slow) const;
    /// The programs raise the decay of their momentum to this power.
    std::uint32_t momentum_exponent() const;
    /// From 0 to 1: the share of the fleet's power that the factor leaves to the outer momentum.
    double unused_power() const;

    /// The facts of one average. Times are inner steps.
    struct Evidence {
        double cosine = 0.0;  ///< with the outer momentum, less that of noise
        double noise = 0.0;   ///< its share of the average's square
        double reach = 0.0;   ///< the squared norm of a contribution over that of the parameters, at most 1
        double growth = 1.0;  ///< of the contributions' norms within a round
        double round = 0.0, step = 0.0, end = 0.0;
    };
    /// The multiplier of the factor.
    std::uint64_t change_for(const Evidence &evidence) const;
    void follow(std::uint64_t change);

private:
    double for_noise() const;
};

}  // namespace pccl::train
