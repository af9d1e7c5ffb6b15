// Measures the time of a program's steps, and the time that fragment syncs take from the program. Pure.
#pragma once

#include <atomic>
#include <utility>

#include "train/run/clock.h"
#include "train/schedule/planner.h"

namespace pccl::train {

/// The timing of one program's inner steps. The trainer reports the begin and the end of each call to it.
class Pace {
public:
    double step_s() const { return step_s_; }
    double absent_s(Clock::Time now) const { return seconds_of(now - left_at_); }
    Clock::Time next_step_at() const { return left_at_ + duration_of(step_s_); }

    /// Multiplies the estimated time of a step by `factor`, after the steps have changed their size.
    void rescale(double factor) {
        step_s_ *= factor;
        steps_s_ *= factor;
    }
    /// Counts a step, with the time since the last call. `ends_sample` also updates the mean time of a step. Only a step that
    /// uses the parameters may set it, because a GPU can be behind its program.
    void step_begins(Clock::Time now, bool ends_sample) {
        steps_s_ += seconds_of(now - left_at_) - std::exchange(cost_since_call_s_, 0.0);
        ++steps_;
        if (ends_sample) step_s_ = smoothed(step_s_, std::exchange(steps_s_, 0.0) / std::exchange(steps_, 0.0));
    }
    void call_ends(Clock::Time now, double cost_s) {
        left_at_ = now;
        cost_since_call_s_ = 0.0;
        cost_s_ += cost_s;
        // Any call other than a step that is only counted ends a series of queued steps.
        if (std::exchange(steps_at_call_, steps_) + 1.0 != steps_) follows_queued_ = false;
    }
    /// Begins a step whose work is queued on a GPU, and uses the GPU's times instead of the program's. Returns the steps since
    /// the last queued one, or 0 if another call has used the parameters since then.
    double queued_step_begins(double device_step_s, double device_cost_s) {
        step_s_ = smoothed(step_s_, device_step_s);
        cost_s_ += device_cost_s;
        steps_s_ = 0.0;
        return (std::exchange(steps_, 0.0) + 1.0) * (follows_queued_ ? 1.0 : 0.0);
    }
    void queued_step_ends(Clock::Time now) {
        call_ends(now, 0.0);
        follows_queued_ = true;
    }
    /// Records time that the syncs have taken from the program since its last call ended.
    void add_cost(double seconds) {
        cost_s_ += seconds;
        cost_since_call_s_ += seconds;
    }
    /// Returns the time that syncs have cost since the last take_cost(), in steps of this program, and resets it.
    double take_cost() { return std::exchange(cost_s_, 0.0) * (step_s_ > 0.0 ? 1.0 / step_s_ : 0.0); }

private:
    /// The time at which the program's last call to the trainer returned.
    Clock::Time left_at_;
    /// The running mean of the time of one step.
    double step_s_ = 0.0;
    /// The total time of the steps that `step_s_` does not include yet.
    double steps_s_ = 0.0;
    /// The number of steps that `step_s_` does not include yet.
    double steps_ = 0.0;
    double cost_s_ = 0.0;
    double cost_since_call_s_ = 0.0;
    double steps_at_call_ = 0.0;
    bool follows_queued_ = false;
};

/// The times at which a GPU has executed the queued steps. A thread of the driver writes them, and the program takes the results.
struct DevicePace {
    Clock::Time began_at;
    Clock::Time ended_at;
    std::atomic<double> step_s{0.0};
    std::atomic<double> cost_s{0.0};
};

}  // namespace pccl::train
