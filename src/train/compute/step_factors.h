// The numbers of one outer step, and the measurements from which pcclOuterAuto chooses them. All members have the same values.
#pragma once

#include <cstdint>

namespace pccl::train {

/// Members compare these bytes, so there is no padding. The fields from `size` on belong to pcclOuterAuto.
struct StepFactors {
    double penalty = 1.0;  ///< the divisor of the average (pcclMethodCO2)
    float rate = 0.0F, momentum = 0.0F;
    double size = 0.0;          ///< the root mean square of the norms of the contributions; 0 if it is not finite
    float push = 0.0F;          ///< the share of the new momentum that is added to the average
    float trust_change = 0.0F;  ///< see AutoHistory
};

struct AverageMeasures {
    double peers = 0.0;              ///< the effective number of contributions: (sum of weights)² / sum of squared weights
    double peer_square = 0.0;        ///< the mean of their squared norms
    double average_square = 0.0;     ///< the squared norm of their average
    double cosine = 0.0;             ///< of the angle between the average and the momentum
    std::uint64_t run_steps = 0;     ///< the inner step at which the run ends; 0: not known
    bool ends_run = false;           ///< all members make their last rounds
    std::uint64_t steps = 0;         ///< the most inner steps in a contribution; 0: not known
    double mean_steps = 0.0;         ///< by weight, in an uneven average
    double largest_norm = 0.0;       ///< of a contribution that is not clipped
    double last_norm = 0.0;          ///< the usual one of the round before, for at least as many steps; 0: not known
    double noise_square = 0.0;       ///< of an uneven average, if its contributions were independent
    std::uint64_t inner_memory = 0;  ///< the longest of the members: see Trainer::set_inner_memory
    double parameter_square = 0.0;   ///< the squared norm of the outer parameters, if it was requested
};

}  // namespace pccl::train
