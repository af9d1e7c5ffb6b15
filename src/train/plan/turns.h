// Where one member stands in the turns of a planned schedule (outer/planned_turns.cc). Pure.
#pragma once

#include <array>
#include <atomic>
#include <chrono>

#include "train/plan/turn_report.h"

namespace pccl::train {

/// The time of the program's steps, and the time that the turns take from it.
class Pace {
public:
    double step_s() const { return step_s_; }
    Clock::Time next_step_at() const { return left_at_ + duration_of(step_s_); }

    /// A device can be behind its program, so only a step that uses the parameters `ends_sample`.
    void step_begins(Clock::Time now, bool ends_sample) {
        steps_s_ += seconds_of(now - left_at_);
        ++steps_;
        if (ends_sample) step_s_ = smoothed(step_s_, std::exchange(steps_s_, 0.0) / std::exchange(steps_, 0.0));
    }
    void call_ends(Clock::Time now, double cost_s) {
        left_at_ = now;
        cost_s_ += cost_s;
    }
    /// The turns have taken this time between two steps.
    void add_cost(double seconds) {
        cost_s_ += seconds;
        steps_s_ -= seconds;
    }
    /// The cost since the last call, in own steps.
    double take_cost() { return std::exchange(cost_s_, 0.0) * (step_s_ > 0.0 ? 1.0 / step_s_ : 0.0); }

private:
    Clock::Time left_at_;
    double step_s_ = 0.0, steps_s_ = 0.0, steps_ = 0.0, cost_s_ = 0.0;
};

struct Turns {
    /// After this time, a program that is late no longer keeps newcomers waiting, or holds a full round.
    static constexpr std::chrono::seconds kLongAbsence{60};

    enum class Stage : std::uint8_t {
        open,    ///< the next turn can be launched
        flying,  ///< its average is in flight, or has arrived
        landed,  ///< its outer step is made, and its verdict is not followed yet
        holding  ///< a full round has ended, and no turn follows until the program has taken its model
    };
    /// How the program's parameters of a fragment relate to the outer ones.
    enum class Lag : std::uint8_t {
        none,
        behind,  ///< they lack outer steps
        spoiled  ///< their last contribution was an outlier
    };
    /// The program's part of a fragment that no average contains. Exact checkpoints have these bytes.
    struct Unsent {
        std::uint64_t steps = 0;
        double weight = 0.0;
    };

    Plan plan, logged;
    Pace pace;
    Stage stage = Stage::open;
    std::uint64_t run_step = 0;  ///< the largest that a member has reported; the program takes it at a step
    std::array<Lag, kSyncsPerRound> lags{};
    std::array<Unsent, kSyncsPerRound> unsent{};

    // The last turn.
    Unsent sent;
    std::uint64_t launched_step = 0;
    Clock::Time launched_at, announced_at, arrived_at;
    std::atomic<bool> has_arrived{false};
    TurnVerdict verdict;  ///< the averager writes it
    Status landing;

    // Full rounds.
    Wish wish = Wish::none;                 ///< of the program's present call
    Wish granted = Wish::none;              ///< by the full round that is being made, or that no turn has followed yet
    std::uint64_t wish_step = 0;            ///< for which the last one was made
    std::optional<std::uint64_t> shown_at;  ///< the program's steps when it took the model
    std::uint64_t shown_for = 0;            ///< the last inner step for which that model serves
    std::string offered, held,
        attachment;  ///< attachments: of this program, of the last full round, and of the model that it took

    // Admissions that a late program prevents.
    std::uint64_t admits_from = 0;  ///< a turn; equal at all members
    std::uint32_t prevented = 0;    ///< by this program

    void fall_behind(std::size_t fragment) { lags.at(fragment) = std::max(lags.at(fragment), Lag::behind); }
    bool lags_behind() const { return lags != decltype(lags){}; }
    bool is_slow() const { return pace.step_s() > 1.25 * plan.step_s; }
    double turn_s() const { return static_cast<double>(plan.interval) * plan.step_s; }

    /// A slow program contributes at its last step before the turn, so that the average need not wait for its next one.
    bool would_miss_turn(Clock::Time now) const {
        if (plan.step_s == 0.0 || plan.served_steps != 0 || granted == Wish::end || !is_slow()) return false;
        return seconds_of(now - arrived_at) + plan.average_s + pace.step_s() > turn_s() + 0.5 * plan.step_s;
    }
    /// The time for which an average waits for this program. An admission can wait for a whole slow step.
    double grace_s() const {
        if (plan.step_s == 0.0) return 1.0;
        if (prevented >= 2) return kJitterS + 1.5 * std::max(plan.step_s, pace.step_s());
        return kJitterS + (is_slow() ? 0.5 : 1.5) * plan.step_s;
    }
};

}  // namespace pccl::train
