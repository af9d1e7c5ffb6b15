// Measures the rate of a link with a short round trip, and whether its lanes (TCP connections) limit that rate. It does no I/O:
// the link passes in the counters.
//
// Lanes take frames in round-robin order. If a lane has not delivered its last frame when it takes the next one, all lanes send
// at the same time, and the link has a backlog. Only then do the bytes divided by the busy time show what these lanes can carry.
// Pauses between calls do not count, so a measurement can span many short calls.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/time.h"
#include "peer/link/lane_search.h"

namespace pccl::peer {

/// Turns the TCP counters of a link's lanes into the rate measurements from which LaneSearch chooses the number of lanes.
class BacklogMeter {
public:
    /// Holds the kernel's TCP counters of one lane, accumulated since the lane was opened.
    struct Counters {
        std::uint64_t delivered = 0;
        Duration busy{};
        Duration receiver_limited{};
    };

    /// Discards the measurement in progress, and begins a new one for a link that sends over `lanes` lanes.
    void restart(std::size_t lanes) {
        lanes_ = lanes;
        before_.clear();
        frames_ = 0;
        queued_frames_ = 0;
    }

    /// Records that a lane has taken a large frame to send. `is_queued` is true if the lane was still sending an earlier frame.
    void count_frame(bool is_queued) {
        ++frames_;
        queued_frames_ += is_queued;
    }

    /// Returns true if enough frames have been sent that it is worth reading the TCP counters and calling observe().
    bool wants_counters() const { return frames_ >= lanes_ * (before_.empty() ? kFramesToSettle : kFramesToMeasure); }

    /// Takes the TCP counters of the connections in use. Returns their common throughput once enough data has been sent.
    std::optional<LaneMeasurement> observe(const std::vector<Counters> &now) {
        const std::optional<LaneMeasurement> measured = before_.empty() ? std::nullopt : measure(now);
        if (!before_.empty() && !measured) return std::nullopt;
        restart(lanes_);
        before_ = now;
        return measured;
    }

private:
    /// A measurement begins only after this many frames per lane. Until then, new connections are still in slow start, and older
    /// ones still drain their queues.
    static constexpr std::size_t kFramesToSettle = 2;
    /// A measurement covers at least this many frames per lane.
    static constexpr std::size_t kFramesToMeasure = 4;
    /// A measurement needs at least this much sending time on one lane, because the kernel counts it in ticks of up to 10 ms.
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
    /// Holds each lane's counters at the start of the current measurement. It is empty during the warm-up after a restart.
    std::vector<Counters> before_;
    std::size_t frames_ = 0;
    std::size_t queued_frames_ = 0;
};

}  // namespace pccl::peer
