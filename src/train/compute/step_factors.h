// The numbers of one outer step, and the measurements from which pcclOuterAuto chooses them. All members have the same values.
#pragma once

#include <cstdint>

namespace pccl::train {

/// Exact checkpoints contain these bytes.
struct StepFactors {
    double penalty = 1.0;  ///< the divisor of the average (pcclMethodCO2)
    float rate = 0.0F, momentum = 0.0F;
    double size = 0.0;  ///< pcclOuterAuto: the root mean square of the norms of the contributions; 0 if it is not finite
};

struct AverageMeasures {
    std::uint32_t peers = 0;      ///< contributions in the average
    double peer_square = 0.0;     ///< the mean of their squared norms
    double average_square = 0.0;  ///< the squared norm of their average
};

}  // namespace pccl::train
