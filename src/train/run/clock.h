// The clock with which trainers measure waiting times and pause.
//
// It is an interface because a simulation has its own time.
#pragma once

#include <chrono>

namespace pccl::train {

class Clock {
public:
    using Time = std::chrono::steady_clock::time_point;

    virtual ~Clock() = default;
    virtual Time now() = 0;
    /// Sleeps for `time`. The caller's wait hook is called meanwhile.
    virtual void pause(std::chrono::milliseconds time) = 0;
};

inline double seconds_of(Clock::Time::duration time) { return std::chrono::duration<double>(time).count(); }
inline Clock::Time::duration duration_of(double seconds) {
    return std::chrono::duration_cast<Clock::Time::duration>(std::chrono::duration<double>(seconds));
}

/// Adds the time between its construction and its destruction to `total`, in seconds. A stopwatch within another adds nothing
/// more.
class Stopwatch {
public:
    Stopwatch(Clock &clock, double &total) : clock_(clock), total_(total), before_(total), start_(clock.now()) {}
    ~Stopwatch() { total_ = before_ + std::chrono::duration<double>(clock_.now() - start_).count(); }
    Stopwatch(const Stopwatch &) = delete;
    Stopwatch &operator=(const Stopwatch &) = delete;

private:
    Clock &clock_;
    double &total_;
    const double before_;
    const Clock::Time start_;
};

/// The steady clock of this machine. Thread-safe.
Clock &machine_clock();

}  // namespace pccl::train
