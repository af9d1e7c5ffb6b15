// Decides whether the large transfers of a communicator go to worker threads (workers.h), and to which one. Only the I/O thread
// uses it.
//
// If the user has asked for a number of workers, large transfers always go to them. Otherwise they do so from the moment at which
// their work fills most of one core, until it has needed little of a core for a second. Idle time does not change the decision,
// because the next call will probably be like the last one.
#pragma once

#include <algorithm>
#include <cstddef>
#include <utility>

#include "base/time.h"

namespace pccl::peer {

/// Holds the number of worker threads that a communicator may use.
struct WorkerLimit {
    static constexpr std::size_t kMost = 64;
    std::size_t workers = 0;
    /// Whether the user has set the number of threads. If so, the use of workers does not depend on the measured load.
    bool fixed = false;

    /// Returns the limit for a machine with `cores` cores. `setting` is the value of PCCL_IO_THREADS, or 0 if that is not set. By
    /// default a machine with few cores gets no workers, because handing work over would cost more than it gains.
    static constexpr WorkerLimit of(std::size_t setting, std::size_t cores) {
        constexpr std::size_t kFewCores = 3;
        constexpr std::size_t kMostChosen = 16;
        if (setting != 0) return {setting == 1 ? 0 : std::min(setting, kMost), true};
        return {cores <= kFewCores ? 0 : std::min(cores - 1, kMostChosen), false};
    }
};

/// Measures the load of a communicator's large transfers, and decides from it whether worker threads take that work.
class WorkerChoice {
public:
    /// An operation with fewer bytes than this stays on the I/O thread, and never uses worker threads.
    static constexpr std::size_t kLargeCall = std::size_t{2} << 20;

    explicit WorkerChoice(WorkerLimit limit) : limit_(limit), hands_over_(limit.fixed && limit.workers > 0) {}

    std::size_t workers() const { return limit_.workers; }
    /// Returns true if the work of large transfers should currently go to worker threads.
    bool hands_over() const { return hands_over_; }
    /// Returns the index of the worker thread for the next job, in round-robin order.
    std::size_t next() { return next_++ % limit_.workers; }

    /// Adds `took` to the measured load. It is the duration of work that a worker thread did or could have done.
    void note(Duration took) { worked_ += took; }
    /// Runs `work`, which a worker thread could have done, on the calling thread, and counts its duration towards the load.
    template <class Work> void work_here(Work &&work) {
        if (limit_.fixed || limit_.workers == 0) return work();
        const Time began = monotonic_now();
        work();
        note(monotonic_now() - began);
    }

    /// Updates hands_over() from the load since the previous tick. The I/O thread calls it every 25 ms.
    void tick(Time now) {
        const Duration passed = now - std::exchange(ticked_, now);
        const Duration worked = std::exchange(worked_, {});
        if (limit_.fixed || limit_.workers == 0 || worked == Duration{}) return;
        light_ticks_ = 4 * worked < passed ? light_ticks_ + 1 : 0;
        hands_over_ = light_ticks_ < kLightTicks && (hands_over_ || 5 * worked > 3 * passed);
    }

private:
    /// Work returns to the I/O thread after this many ticks in a row (one second) with a load below a quarter of a core.
    static constexpr int kLightTicks = 40;

    WorkerLimit limit_;
    bool hands_over_;
    std::size_t next_ = 0;
    Time ticked_;
    Duration worked_{};
    int light_ticks_ = 0;
};

}  // namespace pccl::peer
