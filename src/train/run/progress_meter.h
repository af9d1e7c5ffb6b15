// Makes the TrainingReport of one trainer from its steps, averages and checkpoints. Pure: the caller passes numbers and times.
//
// The report's window ends at an average once there has been one, so that it has whole rounds with their waits.
#pragma once

#include <pccl/train.h>

#include "base/training_report.h"
#include "train/run/clock.h"

namespace pccl::train {

/// Collects one trainer's progress and speed in the TrainingReport that operators see.
class ProgressMeter {
public:
    void set_phase(TrainingReport::Phase phase) { report_.phase = phase; }
    /// Records that this peer has joined the run, for the first time or again.
    void joined(Clock::Time now, const pcclTrainerStatus_t &status, std::size_t fragments);
    /// Records that the program calls the trainer for a step. update() must follow when the call ends.
    void step(Clock::Time now);
    /// Records that an average has ended. `has_missed` means that the program was late for it.
    void average(Clock::Time now, TrainingReport::Flaw flaw, bool has_missed = false);
    /// Counts an average that gives no outer step, because a value is not finite.
    void void_average() { ++report_.void_averages; }
    void checkpoint(Clock::Time now, TrainingReport::Checkpoint kind, std::uint64_t inner_steps);
    /// Records that a save of this inner step has ended. `failure` is its error message, or "" after success.
    void saved(Clock::Time now, std::uint64_t inner_steps, const std::string &failure);
    /// Records the inner step at which the program learns of the operator's command with this number.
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
    /// Brings the report up to date with the trainer's status. `by_program` means that a call of the program is ending.
    void update(Clock::Time now, const pcclTrainerStatus_t &status, std::uint64_t total_steps, bool by_program);
    const TrainingReport &report() const { return report_; }

private:
    using Sums = TrainingReport::Window;
    void move_window(const Sums &sums);

    TrainingReport report_;
    /// The program's steps since the last join.
    std::uint64_t steps_ = 0;
    /// The averages since the last join.
    std::uint64_t averages_ = 0;
    /// The value of `averages_` when the report's window last moved.
    std::uint64_t averages_in_window_ = 0;
    /// A further flawed contribution counts as a lasting problem from this value of `averages_` on.
    std::uint64_t flaw_recurs_ = 0;
    /// A good contribution clears the reported flaw from this value of `averages_` on.
    std::uint64_t flaw_ends_ = 0;
    /// The next round can count as left out from this value of `averages_` on.
    std::uint64_t next_counted_ = 0;
    std::uint64_t first_step_at_us_ = 0;
    std::uint64_t order_step_ = 0;
    /// The totals at the beginning of the report's window.
    Sums begin_;
    /// The totals at which the window will begin after its next move.
    Sums next_begin_;
};

}  // namespace pccl::train
