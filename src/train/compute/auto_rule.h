// The rule of pcclOuterAuto: the factors of each outer step. docs/internals/auto-diloco.md has formulas and reasons.
//
// Guarantee: the factors depend on the shared counters and on reduced values only, through operations that IEEE 754 defines
// exactly, so all members get the same bits. A single contribution is applied as it is. Pure; the caller sets a FloatMode.
#pragma once

#include <cstddef>
#include <cstdint>

#include <pccl/train.h>

#include "train/compute/step_factors.h"
#include "train/epochs/rate_scale.h"
#include "train/settings/method_table.h"
#include "train/state/outer_state.h"

namespace pccl::train {

/// The position of a round in the run, and its length. All times are in inner steps.
struct RoundTimes {
    /// The present step of the run.
    double step = 0.0;
    /// The step at which the run ends, or 0 if that is not known.
    double end = 0.0;
    /// The length of a round.
    double round = 0.0;
    /// The delay between a contribution and its outer step.
    double overlap = 0.0;
    /// Whether an average with a single contribution keeps the momentum, because the other members are only late.
    bool others_return = false;
    /// Whether the rounds are as short as the links allow.
    bool has_short_rounds = false;
    /// Whether the run shares epochs, whose ends cut some rounds short.
    bool has_epochs = false;
};

/// The "auto" outer optimizer. It chooses the rate and the momentum of each outer step from measurements of the average.
class AutoRule {
public:
    /// In the sparse method, a peer keeps this fraction of its unsent values in its own parameters.
    static constexpr float kUnsentShare = 0.75F;

    explicit AutoRule(const pcclTrainerConfig_t &config);

    /// Returns the factors for the outer step of a fragment. `counters` must have their values from the launch of the average.
    StepFactors factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures) const {
        return factors(counters, fragment, measures, times_of(counters, measures));
    }
    StepFactors factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures,
                        const RoundTimes &times) const;
    /// Returns the factors for an outer step in a run whose programs scale their learning rate by `scale`. It also sets
    /// `rate_change`, the argument for RateScale::follow().
    StepFactors scaled_factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures,
                               const RoundTimes &times, const RateScale &scale, std::uint64_t &rate_change) const;
    /// Returns the outer learning rate that makes an average `stretch` times as long, but not longer than the longest
    /// contribution.
    static float stretched(double stretch, const AverageMeasures &measures);
    /// Records an outer step with these factors in the history that `counters` contain.
    static void applied(Counters &counters, std::size_t fragment, const StepFactors &factors);
    /// Returns whether the contributions are nearly equal, as those of peers with the same batches are.
    bool are_alike(const AverageMeasures &measures) const;

    /// Returns whether a delayed method can apply an average before the next round ends. That needs members that step together.
    bool adapts_delay() const { return adapts_delay_; }
    /// Chooses how many steps an average is delayed, from the members' agreed times of an average and of an inner step. It does
    /// nothing if a time is 0, which means not known.
    void adapt_delay(Counters &counters, double average_s, double step_s) const;
    /// Returns the inner steps after which an average of a delayed method is applied, or 0 if it is applied when the next round
    /// ends.
    std::uint32_t short_delay(const Counters &counters) const;
    /// Returns the share of its own pseudo-gradient by which a peer of a delayed method anticipates the outer step in flight.
    float own_share(const Counters &counters, std::uint32_t peers) const;

private:
    RoundTimes times_of(const Counters &counters, const AverageMeasures &measures) const;
    double sparse_rate(const AverageMeasures &measures) const;

    const pcclTrainerConfig_t config_;
    const MethodTraits &method_;
    const bool adapts_delay_;
};

}  // namespace pccl::train
