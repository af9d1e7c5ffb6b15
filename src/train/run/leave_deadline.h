// The time by which a peer must have left the run, because its machine goes away (base/leave_file.h).
//
// A trainer leaves at a step when it sees that its next outer step would end too late. It may get no such step: the program can
// be in a long evaluation, or the trainer can wait for slower members. A thread of this class therefore makes the peer leave at
// the deadline, so that the members see a departure and not a loss. The trainer's thread calls everything here.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>

namespace pccl::train {

/// Makes this peer leave the run before its machine is shut down, and predicts whether another round fits before that.
class LeaveDeadline {
public:
    LeaveDeadline() = default;
    ~LeaveDeadline() { stop(); }
    LeaveDeadline(const LeaveDeadline &) = delete;
    LeaveDeadline &operator=(const LeaveDeadline &) = delete;

    /// Watches the leave file for a deadline, unless its name is empty. From the deadline on, a thread calls `leave` repeatedly
    /// until stop().
    void watch(std::string file, std::function<void()> leave);
    /// Stops the thread, and returns once `leave` is no longer called. A deadline stays known until the next watch().
    void stop();
    bool is_watched() const { return thread_ != nullptr; }

    /// Records that a step's call begins. The program's time between two calls, and the time of calls that communicate, predict
    /// the end of a round.
    void step_begins();
    void step_ends(bool communicated);
    /// Returns the number of inner steps that take about this time, and at least 1.
    std::uint64_t steps_in(std::chrono::duration<double> time) const;

    bool has_passed() const;
    /// Returns whether the rest of the round and an outer step would end after the deadline. The round ends after `inner_steps`
    /// steps or after `seconds`, whichever comes first.
    bool comes_before(std::uint64_t inner_steps, double seconds) const;

private:
    using Time = std::chrono::steady_clock::time_point;

    void run(const std::string &file, const std::function<void()> &leave);

    std::unique_ptr<std::thread> thread_;
    /// The id of the process that has started the thread. A forked child does not have the thread.
    int process_ = 0;
    std::atomic<bool> stops_{false};
    std::atomic<Time> deadline_{Time::max()};

    Time began_at_;
    std::optional<Time> ended_at_;
    /// The running mean of the time of an inner step, or 0 until it is measured.
    double inner_s_ = 0.0;
    /// The time of the last call that communicated, or 0 until it is measured.
    double outer_s_ = 0.0;
};

}  // namespace pccl::train
