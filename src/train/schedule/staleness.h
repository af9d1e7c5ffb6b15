// Counts the averages of one fragment that have overtaken a program's unsent steps. docs/internals/auto-diloco.md says why.
//
// An average *overtakes* a step if it has no contribution of this peer, and the step has begun without it.
// Guarantee: a contribution that no average has overtaken keeps its weight, and leaves the divisor of its average alone. Pure.
#pragma once

#include <algorithm>
#include <cstdint>

namespace pccl::train::adaptive {

/// The staleness of a contribution: the averages that were applied without its steps, as a mean over those steps.
struct Lag {
    static constexpr double kLeastShare = 1.0 / 32.0;

    double averages = 0.0;
    /// The sum of the weights in the averages that have overtaken the contribution.
    double weight = 0.0;

    /// Returns the factor for the contribution's weight, so that steps from several rounds count like those of one round.
    double share() const { return std::max(1.0 / (1.0 + averages), kLeastShare); }
    /// Returns the weight that the other members have had in each of the missed rounds. The average's divisor counts it even if
    /// they send nothing now.
    double weight_of_others() const { return weight / (1.0 + averages); }
};

/// Tracks the Lag of a program's unsent steps in one fragment.
class Staleness {
public:
    /// Records that an average with this sum of weights has overtaken the `unsent` steps, and the step that the program is
    /// making.
    void overtake(std::uint64_t unsent, double weight) {
        add(of_unsent_, {1.0, weight}, static_cast<double>(unsent));
        add(of_next_, {1.0, weight}, 1.0);
    }
    /// Records a step of the program. `unsent` does not include it yet.
    void step(std::uint64_t unsent) {
        if (unsent == 0) of_unsent_ = {};
        add(of_unsent_, of_next_, 1.0);
        of_next_ = {};
    }
    /// Records that the program's parameters have received all averages.
    void merge() { of_next_ = {}; }

    Lag lag(std::uint64_t unsent) const {
        Lag mean;
        if (unsent != 0) add(mean, of_unsent_, 1.0 / static_cast<double>(unsent));
        return mean;
    }

private:
    static void add(Lag &to, const Lag &lag, double times) {
        to.averages += times * lag.averages;
        to.weight += times * lag.weight;
    }

    /// The sum of the lags of all unsent steps.
    Lag of_unsent_;
    /// The lag of the step that the program is making.
    Lag of_next_;
};

}  // namespace pccl::train::adaptive
