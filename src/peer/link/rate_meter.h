// Finds the rate of a link from the calls that use it. Pure: the caller passes numbers and times.
//
// A ring moves at the pace of its slowest link, so the other links are idle most of the time. The meter therefore divides the
// bytes by the time in which the link had bytes to send, and keeps the best of such windows.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

#include "base/time.h"

namespace pccl::peer {

class RateMeter {
public:
    /// Counters since the link was made: the bytes delivered, and the time in which only the path limited the link.
    void observe(std::uint64_t delivered, Duration busy, Duration round_trip) {
        if (delivered < delivered_ + kWindowBytes || busy < busy_ + std::max(round_trip, kWindowTime)) return;
        const auto bits = static_cast<double>(8 * (delivered - std::exchange(delivered_, delivered)));
        best_ = std::max(best_, bits / static_cast<double>((busy - std::exchange(busy_, busy)).count()));
        ++windows_;
    }

    /// Mbit/s, if the master should learn them: the first rate, a much higher one, and the best of each minute with traffic.
    std::optional<double> take(Time now) {
        if (windows_ < kLeastWindows || (best_ < kNews * taken_ && now - taken_at_ < kRepeat)) return std::nullopt;
        windows_ = 0;
        taken_at_ = now;
        return taken_ = std::exchange(best_, 0);
    }

private:
    /// More than a shaper lets through at once.
    static constexpr std::uint64_t kWindowBytes = std::uint64_t{512} << 10;
    /// The kernel counts the busy time in ticks of up to 10 ms.
    static constexpr Duration kWindowTime = std::chrono::milliseconds(20);
    static constexpr Duration kRepeat = std::chrono::minutes(1);
    static constexpr int kLeastWindows = 2;
    static constexpr double kNews = 1.25;

    std::uint64_t delivered_ = 0;
    Duration busy_{};
    double best_ = 0, taken_ = 0;
    int windows_ = 0;
    Time taken_at_;
};

}  // namespace pccl::peer
