// The limited rate at which a simulated machine sends. Its averages, messages and answers to newcomers share one queue.
#pragma once

#include <algorithm>
#include <cstddef>

#include "base/time.h"

namespace pccl::sim {

class Uplink {
public:
    /// 0: no limit. It can change during a run.
    double bytes_per_s = 0.0;

    /// Queues the bytes, and returns the time until the last one has left. Small messages pass the queue, as on another lane.
    Duration send(Time now, std::size_t bytes) {
        if (bytes_per_s == 0.0 || bytes < kSmallBytes) return {};
        idle_at_ = std::max(idle_at_, now) + Duration(static_cast<Duration::rep>(1e6 * static_cast<double>(bytes) / bytes_per_s));
        return idle_at_ - now;
    }

private:
    static constexpr std::size_t kSmallBytes = 256;
    Time idle_at_;
};

}  // namespace pccl::sim
