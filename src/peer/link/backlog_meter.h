// Measures the rate of a link over a short path, and whether its lanes are what limits it. Pure: the link passes counters.
//
// Lanes take frames in turn. If a lane has not delivered its last frame when it takes the next one, all lanes send at the same
// time, and the link has a backlog. Only then do the bytes over the busy time show what these lanes can carry. Pauses between
// calls do not count, so a measurement can span many short calls.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/time.h"
#include "peer/link/lane_search.h"

namespace pccl::peer {

class BacklogMeter {
public:
    /// The counters of one lane since it was made.
    struct Counters {
        std::uint64_t delivered = 0;
        Duration busy{};
        Duration receiver_limited{};
    };

    /// Begins again, with another number of lanes.
    void restart(std::size_t lanes) {
        lanes_ = lanes;
        before_.clear();
        frames_ = 0;
        queued_frames_ = 0;
    }

    /// A lane has taken a large frame. `is_queued` is true if it was still sending an earlier one.
    void count_frame(bool is_queued) {
        ++frames_;
        queued_frames_ += is_queued;
    }

    /// True if enough frames have been sent that observe() can make progress.
    bool wants_counters() const { return frames_ >= lanes_ * (before_.empty() ? kFramesToSettle : kFramesToMeasure); }

    /// Takes the counters of the lanes in use, and returns a measurement when one is complete.
    std::optional<LaneMeasurement> observe(const std::vector<Counters> &now) {
        const std::optional<LaneMeasurement> measured = before_.empty() ? std::nullopt : measure(now);
        if (!before_.empty() && !measured) return std::nullopt;
        restart(lanes_);
        before_ = now;
        return measured;
    }

private:
    /// These are frames for each lane. At first, new connections start slowly, and earlier ones still have their queues.
    static constexpr std::size_t kFramesToSettle = 2;
    static constexpr std::size_t kFramesToMeasure = 4;
    /// The kernel counts the busy time in ticks of up to 10 ms.
    static constexpr Duration kLeastBusy = std::chrono::milliseconds(50);

    std::optional<LaneMeasurement> measure(const std::vector<Counters> &now) const {
        std::uint64_t delivered = 0;
        Duration longest{};
        Duration busy{};
        Duration receiver_limited{};
        for (std::size_t i = 0; i < std::min(now.size(), before_.size()); ++i) {
            delivered += now[i].delivered - before_[i].delivered;
            longest = std::max(longest, now[i].busy - before_[i].busy);
            busy += now[i].busy - before_[i].busy;
            receiver_limited += now[i].receiver_limited - before_[i].receiver_limited;
        }
        if (longest < kLeastBusy) return std::nullopt;
        const bool has_backlog = 2 * queued_frames_ >= frames_ && 2 * receiver_limited < busy;
        return LaneMeasurement{static_cast<double>(delivered) / std::chrono::duration<double>(longest).count(), has_backlog};
    }

    std::size_t lanes_ = 1;
    std::vector<Counters> before_;  ///< It is empty until the lanes have settled.
    std::size_t frames_ = 0;
    std::size_t queued_frames_ = 0;
};

}  // namespace pccl::peer
