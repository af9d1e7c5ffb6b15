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
    /// Takes the link's counters, and ends the measurement window if it has enough bytes and time. `delivered` is in bytes, and
    /// `busy` is the time in which only the network path limited the link. Both count from the creation of the link.
    void observe(std::uint64_t delivered, Duration busy, Duration round_trip) {
        if (delivered < delivered_ + kWindowBytes || busy < busy_ + std::max(round_trip, kWindowTime)) return;
        const auto bits = static_cast<double>(8 * (delivered - std::exchange(delivered_, delivered)));
        best_ = std::max(best_, bits / static_cast<double>((busy - std::exchange(busy_, busy)).count()));
        ++windows_;
    }

    /// Returns the rate in Mbit/s if it should be reported to the master now, and otherwise nullopt. The first rate and any much
    /// higher one are reported at once, and so is the best rate of each minute with traffic.
    std::optional<double> take(Time now) {
        if (windows_ < kLeastWindows || (best_ < kNews * taken_ && now - taken_at_ < kRepeat)) return std::nullopt;
        windows_ = 0;
        taken_at_ = now;
        return taken_ = std::exchange(best_, 0);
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

    std::uint64_t delivered_ = 0;
    Duration busy_{};
    /// This is the highest rate of a measurement window since the last report, in Mbit/s.
    double best_ = 0;
    /// This is the rate that take() returned last, in Mbit/s.
    double taken_ = 0;
    int windows_ = 0;
    Time taken_at_;
};

}  // namespace pccl::peer
