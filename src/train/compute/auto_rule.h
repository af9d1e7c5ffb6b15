// The rule of pcclOuterAuto: the factors of each outer step. docs/training/auto.md has the formulas and their reasons.
//
// Guarantee: the factors depend on the shared counters and on reduced values only, through operations that IEEE 754 defines
// exactly, so all members get the same bits. A single contribution is applied as it is. Pure; the caller sets a FloatMode.
#pragma once

#include <cstddef>
#include <cstdint>

#include <pccl/train.h>

#include "train/compute/step_factors.h"
#include "train/method.h"
#include "train/state/outer_state.h"

namespace pccl::train {

class AutoRule {
public:
    /// The part of its unsent values that a peer of the sparse method keeps in its parameters.
    static constexpr float kUnsentShare = 0.75F;

    explicit AutoRule(const pcclTrainerConfig_t &config);

    /// `counters` are those at the launch of the average.
    StepFactors factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures) const;
    /// Records a step. `last_move` and `usual_move` hold the sizes of the first fragment's last two steps.
    static void applied(Counters &counters, std::size_t fragment, const StepFactors &factors);
    /// One round late: the part of its own pseudo-gradient by which a peer anticipates the step in flight.
    static float own_share(std::uint32_t peers);

private:
    double largest_rate(std::uint32_t peers) const;

    const MethodTraits &method_;
    const std::uint32_t fragments_;
    const double sent_share_;  ///< of the elements, by the sparse method
    const double head_start_;  ///< a factor of the first rates
    const bool mean_of_senders_;
};

}  // namespace pccl::train
