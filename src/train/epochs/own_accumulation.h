// One program's gradient accumulation under the run's Division. Pure.
//
// Guarantee: the number of batches changes only between two steps.
#pragma once

#include <algorithm>
#include <utility>

#include "train/epochs/sample_account.h"

namespace pccl::train {

/// The facts about a program's steps that only the program knows. Accumulation explains them.
struct StepTraits {
    std::uint64_t fewest_batches = 1;
    bool is_adaptive = false;
};

/// Tracks how many batches this program accumulates in a step, while the run changes that number.
class OwnAccumulation {
public:
    /// `batch` is the number of samples in each of the `stated` batches.
    OwnAccumulation(std::uint64_t stated, std::uint64_t batch)
        : stated_(stated), batch_(batch), planned_(stated), open_(stated), timed_(stated) {}

    std::uint64_t stated() const { return stated_; }
    /// Returns the number of batches for the next step that begins.
    std::uint64_t planned() const { return planned_; }
    /// Returns the number of batches of the last step that has begun.
    std::uint64_t open() const { return open_; }
    std::uint64_t open_samples() const { return open_ * batch_; }

    void begin_step() { open_ = planned_; }
    /// Returns the factor by which this step's number of batches changes the usual time of a step.
    double end_step(std::uint64_t samples, double step_s, double update_s) {
        long_steps_ = samples > open_samples() ? long_steps_ + 1 : 0;
        const double share = share_of(update_s, step_s);
        const double before = static_cast<double>(std::exchange(timed_, open_));
        return share + (1.0 - share) * static_cast<double>(open_) / before;
    }
    /// Returns whether the program ignores the planned number of batches, and ends its steps by a count of its own.
    bool is_ignored() const { return long_steps_ >= 3; }

    /// Rewrites `report`, which has the usual time of a step so far, to describe steps with the planned number of batches.
    void add_to(SampleReport &report, std::uint64_t update_us, StepTraits traits) const {
        const auto step_us = static_cast<double>(report.step_us);
        const double share = share_of(static_cast<double>(update_us), step_us);
        const double factor = share + (1.0 - share) * static_cast<double>(planned_) / static_cast<double>(timed_);
        report.step_samples = planned_ * batch_;
        report.step_us = static_cast<std::uint64_t>(step_us * factor);
        report.accumulation = {stated_, planned_, static_cast<std::uint64_t>(Accumulation::kWholeStep * share / factor),
                               std::clamp<std::uint64_t>(traits.fewest_batches, 1, stated_), traits.is_adaptive};
    }
    void follow(std::uint64_t batches) { planned_ = std::clamp<std::uint64_t>(batches, 1, stated_); }

private:
    static double share_of(double update, double step) { return step > 0.0 ? std::min(update / step, 0.9) : 0.0; }

    std::uint64_t stated_;
    std::uint64_t batch_;
    std::uint64_t planned_;
    std::uint64_t open_;
    /// The number of batches in the steps whose time has been measured.
    std::uint64_t timed_;
    /// The number of consecutive steps that had more samples than planned.
    unsigned long_steps_ = 0;
};

}  // namespace pccl::train
