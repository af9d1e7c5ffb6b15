// Tells a run with the default round once what that costs it. Pure.
#pragma once

#include <cmath>
#include <string>

#include "train/config.h"
#include "train/run/clock.h"

namespace pccl::train {

class LossOfDefaults {
public:
    explicit LossOfDefaults(const pcclTrainerConfig_t &config) {
        pcclTrainerConfig_t usual;
        set_defaults(usual, config.method);
        const bool is_usual = config.sync_every == usual.sync_every && config.round_ms == 0 && config.communication_share == 0.0F;
        if (is_usual) round_ = config.sync_every;
    }

    /// After an average of several members. `blocked_s` is the trainer's total. Returns a line for the log, or "".
    std::string after_average(Clock::Time now, double blocked_s, std::uint64_t run_steps) {
        if (round_ == 0) return "";
        if (averages_++ == 0) {
            since_ = now;
            blocked_before_s_ = blocked_s;
        }
        const double waited_s = blocked_s - blocked_before_s_, passed_s = std::chrono::duration<double>(now - since_).count();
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
    /// The wait for an admission is no cost of the rounds.
    void restart() { averages_ = 0; }

private:
    static constexpr std::uint64_t kFewRounds = 20;
    static constexpr double kMuchWaiting = 0.1, kLongWaitS = 2.0;

    std::uint64_t round_ = 0;  ///< 0: there is nothing more to tell
    std::uint64_t averages_ = 0;
    Clock::Time since_;
    double blocked_before_s_ = 0.0;
};

}  // namespace pccl::train
