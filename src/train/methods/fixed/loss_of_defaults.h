// Warns once if the default length of a round costs a run much time or quality. Pure.
#pragma once

#include <cmath>
#include <string>

#include "train/run/clock.h"
#include "train/settings/config.h"

namespace pccl::train {

/// Produces the advice to use AutoDiLoCo if a run with the default `sync_every` has too few rounds, or waits too much.
class LossOfDefaults {
public:
    explicit LossOfDefaults(const pcclTrainerConfig_t &config) {
        pcclTrainerConfig_t usual;
        set_defaults(usual, config.method);
        const bool is_usual = config.sync_every == usual.sync_every && config.round_ms == 0 && config.communication_share == 0.0F;
        if (is_usual) round_ = config.sync_every;
    }

    /// Returns a warning for the log, or "". Call it after each average of several members. `blocked_s` is the total time for
    /// which the trainer has blocked the program.
    std::string after_average(Clock::Time now, double blocked_s, std::uint64_t run_steps) {
        if (round_ == 0) return "";
        if (averages_++ == 0) {
            since_ = now;
            blocked_before_s_ = blocked_s;
        }
        const double waited_s = blocked_s - blocked_before_s_;
        const double passed_s = std::chrono::duration<double>(now - since_).count();
        std::string loss;
        if (run_steps != 0 && run_steps < kFewRounds * round_) {
            loss = "this run of " + std::to_string(run_steps) + " steps averages only every " + std::to_string(round_) +
                   " steps, and so loses much of what more machines can gain: about half with ten rounds";
        } else if (averages_ > 3 && waited_s > std::max(kLongWaitS, kMuchWaiting * passed_s) && passed_s > 0.0) {
            loss = "this program waits for averages and for slower peers in " +
                   std::to_string(std::lround(100.0 * waited_s / passed_s)) + " % of its time";
        }
        if (loss.empty()) return "";
        round_ = 0;
        return loss + ". The method AutoDiLoCo (pcclMethodAutoDiLoCo) plans its own rounds, and does not wait";
    }
    /// Restarts the measurement of the waiting time, because the wait for an admission is no cost of the rounds.
    void restart() { averages_ = 0; }

private:
    static constexpr std::uint64_t kFewRounds = 20;
    static constexpr double kMuchWaiting = 0.1;
    static constexpr double kLongWaitS = 2.0;

    /// The steps in a round. It is 0 if the run has its own settings, or the warning has been given.
    std::uint64_t round_ = 0;
    std::uint64_t averages_ = 0;
    Clock::Time since_;
    double blocked_before_s_ = 0.0;
};

}  // namespace pccl::train
