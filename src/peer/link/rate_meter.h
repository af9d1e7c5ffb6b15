// Estimates the bandwidth of a link from the traffic of ordinary operations. It does no I/O: the caller passes in numbers and
// times.
//
// A ring moves at the pace of its slowest link, so the other links are idle most of the time. The meter therefore divides the
// bytes by the time in which the link had bytes to send. It does so for consecutive measurement windows, and keeps the best rate.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

#include "base/time.h"

namespace pccl::peer {

/// Estimates the bandwidth of one link, and decides when to report it to the master.
class RateMeter {
public:
    /// Returns whether it is worth reading the link's counters and calling observe(). `written` counts the link's bytes.
    bool wants_counters(std::uint64_t written) {
        if (written - written_ < kMeasuredBytes && !flows_) return false;
        written_ = written;
        return true;
    }

    /// Takes the link's counters, and ends the measurement window if it has enough bytes and time. `delivered` is in bytes, and
    /// `lanes_busy` is the sum of the times in which only the network path limited each lane. Both count from the creation of the
    /// link.
    void observe(Time now, std::uint64_t delivered, Duration lanes_busy, Duration round_trip) {
        // Lanes can send together or in turn. The link was busy for no longer than their sum, and no longer than the clock shows.
        busy_ += std::min(lanes_busy - std::exchange(last_.lanes_busy, lanes_busy), now - std::exchange(last_.at, now));
        flows_ = delivered >= std::exchange(last_.delivered, delivered) + kFlowingBytes;
        if (delivered < delivered_ + kWindowBytes || busy_ < std::max(round_trip, kWindowTime)) return;
        const auto bits = static_cast<double>(8 * (delivered - std::exchange(delivered_, delivered)));
        best_ = std::max(best_, bits / static_cast<double>(std::exchange(busy_, {}).count()));
        ++windows_;
    }

    /// Takes whether frames have waited for the link since the last tick.
    void observe_backlog(Time now, bool has_backlog, Duration round_trip) {
        const Duration passed = std::min(now - std::exchange(looked_at_, now), kLongestTick);
        waited_ = std::max(Duration{}, has_backlog ? waited_ + passed : waited_ - passed);
        if (is_limit_ || waited_ < std::max(kLeastWait, kLeastWaitedRoundTrips * round_trip)) return;
        is_limit_ = true;
        taken_ = 0;
    }

    struct Rate {
        double mbit_per_s = 0;
        /// This is true once the link has had a lasting backlog. The link has then slowed an operation.
        bool is_limit = false;
    };
    /// Returns the rate if it should be reported to the master now, and otherwise nullopt. The first rate and any much
    /// higher one are reported at once, and so is the best rate of each minute with traffic.
    std::optional<Rate> take(Time now) {
        if (windows_ < kLeastWindows || (best_ < kNews * taken_ && now - taken_at_ < kRepeat)) return std::nullopt;
        windows_ = 0;
        taken_at_ = now;
        taken_ = std::exchange(best_, 0);
        return Rate{taken_, is_limit_};
    }

private:
    /// A measurement window covers at least this many bytes, which is more than a traffic shaper lets through in one burst.
    static constexpr std::uint64_t kWindowBytes = std::uint64_t{512} << 10;
    /// A measurement window covers at least this much sending time, because the kernel counts that time in ticks of up to 10 ms.
    static constexpr Duration kWindowTime = std::chrono::milliseconds(20);
    static constexpr Duration kRepeat = std::chrono::minutes(1);
    static constexpr int kLeastWindows = 2;
    /// A rate is reported without waiting for `kRepeat` if it is at least this many times the last reported rate.
    static constexpr double kNews = 1.25;

    /// A shorter backlog can be the burst at the start of an operation, or TCP's slow start.
    static constexpr Duration kLeastWait = std::chrono::milliseconds(200);
    static constexpr int kLeastWaitedRoundTrips = 8;
    /// One look at the lanes says nothing about a longer time, in which the link was idle or its thread has not run.
    static constexpr Duration kLongestTick = std::chrono::milliseconds(50);
    /// The kernel is asked for its counters after this many bytes, and then for as long as `kFlowingBytes` arrive in a tick.
    static constexpr std::uint64_t kMeasuredBytes = std::uint64_t{128} << 10;
    static constexpr std::uint64_t kFlowingBytes = std::uint64_t{16} << 10;

    struct Observation {
        Time at;
        std::uint64_t delivered = 0;
        Duration lanes_busy{};
    };
    Observation last_;
    std::uint64_t written_ = 0;
    bool flows_ = false;
    /// The link had delivered this many bytes when the present measurement window began.
    std::uint64_t delivered_ = 0;
    /// The link has been busy for this time in the present measurement window.
    Duration busy_{};
    /// This is the highest rate of a measurement window since the last report, in Mbit/s.
    double best_ = 0;
    /// This is the rate that take() returned last, in Mbit/s.
    double taken_ = 0;
    int windows_ = 0;
    /// This grows in the time with a backlog, and shrinks in the time without one.
    Duration waited_{};
    Time looked_at_;
    bool is_limit_ = false;
    Time taken_at_;
};

}  // namespace pccl::peer
