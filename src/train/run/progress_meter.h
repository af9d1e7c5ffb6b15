// Makes the TrainingReport of one trainer from its steps, averages and checkpoints. Pure: the caller passes numbers and times.
//
// The report's window ends at an average once there has been one, so that it has whole rounds with their waits.
#pragma once

#include <pccl/train.h>

#include "base/training_report.h"
#include "train/run/clock.h"

namespace pccl::train {

class ProgressMeter {
public:
    void set_phase(TrainingReport::Phase phase) { report_.phase = phase; }
    /// This peer is in the run, for the first time or again.
    void joined(Clock::Time now, const pcclTrainerStatus_t &status, std::size_t fragments);
    /// The program calls for a step. update() follows when the call ends.
    void step(Clock::Time now);
    /// An average has ended. `has_missed`: the program was late for it.
    void average(Clock::Time now, TrainingReport::Flaw flaw, bool has_missed = false);
    /// An average gives no outer step, because it is not finite.
    void void_average() { ++report_.void_averages; }
    void checkpoint(Clock::Time now, TrainingReport::Checkpoint kind, std::uint64_t inner_steps);
    /// A save of this step has ended. `failure` is "" after success.
    void saved(Clock::Time now, std::uint64_t inner_steps, const std::string &failure);
    /// The program learns of an order at this step.
    void ordered(std::uint64_t number, std::uint64_t inner_steps) {
        report_.order_seen = number;
        order_step_ = inner_steps;
    }
    void set_uploaded(std::uint64_t bytes) { report_.uploaded = bytes; }
    void set_epoch_samples(std::uint64_t samples) { report_.epoch_samples = samples; }
    void set_plan(const std::string &plan, const std::string &reason) {
        report_.plan = plan;
        report_.plan_reason = reason;
    }
    void set_has_directory(bool has_directory) { report_.has_directory = has_directory; }
    /// `by_program`: a call of the program ends.
    void update(Clock::Time now, const pcclTrainerStatus_t &status, std::uint64_t total_steps, bool by_program);
    const TrainingReport &report() const { return report_; }

private:
    using Sums = TrainingReport::Window;
    void move_window(const Sums &sums);

    TrainingReport report_;
    std::uint64_t steps_ = 0, averages_ = 0;                            ///< since the last join
    std::uint64_t averages_in_window_ = 0;                              ///< `averages_` when the window last moved
    std::uint64_t flaw_recurs_ = 0, flaw_ends_ = 0, next_counted_ = 0;  ///< values of `averages_`
    std::uint64_t first_step_at_us_ = 0, order_step_ = 0;
    Sums begin_, next_begin_;  ///< of the window
};

}  // namespace pccl::train
