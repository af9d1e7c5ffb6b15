// Decides whether the large transfers of a communicator go to workers (workers.h), and to which one. I/O thread only.
//
// With a number that the user has set they always do. Otherwise they do from the moment at which their work fills most of one
// core, until it has needed little of one for a while. A pause changes nothing: the next call will be like the last one.
#pragma once

#include <algorithm>
#include <cstddef>
#include <utility>

#include "base/time.h"

namespace pccl::peer {

/// The limit of a communicator's workers.
struct WorkerLimit {
    static constexpr std::size_t kMost = 64;
    std::size_t workers = 0;
    bool fixed = false;

    /// `setting`: PCCL_IO_THREADS; 0 if it is not set. On few cores, handing work over costs more than it gains.
    static constexpr WorkerLimit of(std::size_t setting, std::size_t cores) {
        constexpr std::size_t kFewCores = 3, kMostChosen = 16;
        if (setting != 0) return {setting == 1 ? 0 : std::min(setting, kMost), true};
        return {cores <= kFewCores ? 0 : std::min(cores - 1, kMostChosen), false};
    }
};

class WorkerChoice {
public:
    /// A shorter call stays on the I/O thread.
    static constexpr std::size_t kLargeCall = std::size_t{2} << 20;

    explicit WorkerChoice(WorkerLimit limit) : limit_(limit), hands_over_(limit.fixed && limit.workers > 0) {}

    std::size_t workers() const { return limit_.workers; }
    bool hands_over() const { return hands_over_; }
    /// Each worker in turn.
    std::size_t next() { return next_++ % limit_.workers; }

    /// Work that a worker did, or could have done, took this long.
    void note(Duration took) { worked_ += took; }
    /// Does such work here.
    template <class Work> void work_here(Work &&work) {
        if (limit_.fixed || limit_.workers == 0) return work();
        const Time began = monotonic_now();
        work();
        note(monotonic_now() - began);
    }

    void tick(Time now) {
        const Duration passed = now - std::exchange(ticked_, now), worked = std::exchange(worked_, {});
        if (limit_.fixed || limit_.workers == 0 || worked == Duration{}) return;
        light_ticks_ = 4 * worked < passed ? light_ticks_ + 1 : 0;
        hands_over_ = light_ticks_ < kLightTicks && (hands_over_ || 5 * worked > 3 * passed);
    }

private:
    static constexpr int kLightTicks = 40;  ///< a second

    WorkerLimit limit_;
    bool hands_over_;
    std::size_t next_ = 0;
    Time ticked_;
    Duration worked_{};
    int light_ticks_ = 0;
};

}  // namespace pccl::peer
