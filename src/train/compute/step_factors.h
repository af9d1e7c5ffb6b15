// The numbers of one outer step, and the measurements from which pcclOuterAuto chooses them. All members have the same values.
#pragma once

#include <cstdint>

namespace pccl::train {

/// The coefficients of one outer step. Members compare its bytes, so it has no padding. Only pcclOuterAuto uses the fields from
/// `size` on.
struct StepFactors {
    /// The staleness penalty of pcclMethodCO2, by which the average is divided.
    double penalty = 1.0;
    float rate = 0.0F;
    float momentum = 0.0F;
    /// The root mean square of the norms of the contributions, or 0 if it is not finite.
    double size = 0.0;
    /// The share of the new momentum that the step adds to the average.
    float push = 0.0F;
    /// The amount that the step adds to AutoHistory::trust.
    float trust_change = 0.0F;
};

/// The statistics of one average and its contributions, from which the "auto" outer optimizer chooses its step.
struct AverageMeasures {
    /// The effective number of contributions: (sum of weights)² / sum of squared weights.
    double peers = 0.0;
    /// The mean of the squared norms of the contributions.
    double peer_square = 0.0;
    /// The squared norm of the average.
    double average_square = 0.0;
    /// The cosine of the angle between the average and the outer momentum.
    double cosine = 0.0;
    /// The inner step at which the run ends, or 0 if that is not known.
    std::uint64_t run_steps = 0;
    /// Whether all members are making their last rounds.
    bool ends_run = false;
    /// The most inner steps in a contribution, or 0 if that is not known.
    std::uint64_t steps = 0;
    /// The weighted mean of the contributions' inner steps, in an average whose members make different numbers of steps.
    double mean_steps = 0.0;
    /// The largest norm of a contribution that is not clipped.
    double largest_norm = 0.0;
    /// The usual norm of a contribution in the round before, scaled up if this round has more steps. It is 0 if it is not known.
    double last_norm = 0.0;
    /// The squared norm that the average would have if its contributions were independent. Only uneven averages measure it.
    double noise_square = 0.0;
    /// The longest memory of a member's inner optimizer, in steps; see StepReport::inner_memory.
    std::uint64_t inner_memory = 0;
    /// The squared norm of the outer parameters, if it was requested.
    double parameter_square = 0.0;
};

}  // namespace pccl::train
