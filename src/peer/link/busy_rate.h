// Estimates the rate of a link for the status display: its delivered bytes divided by the time in which it had bytes to send. It
// does no I/O.
//
// The kernel's own delivery rate is not used. It is measured over one acknowledgement, and its sum over the lanes (TCP
// connections) of a link can be many times the rate of the path.
#pragma once

#include <algorithm>
#include <cstdint>
#include <utility>
#include <vector>

#include "base/time.h"

namespace pccl::peer {

/// Estimates how many bytes per second a link delivers while it has data to send.
class BusyRate {
public:
    /// Updates the estimate, and returns it in bytes per second, or 0 if it is not known yet. `delivered` is the bytes of all
    /// lanes, and `busy` is the time in which each lane had data to send. Both count from the creation of the link.
    std::uint64_t observe(std::uint64_t delivered, std::vector<Duration> busy) {
        busy_.resize(busy.size());
        Duration time{};
        for (std::size_t i = 0; i < busy.size(); ++i)
            time = std::max(time, busy[i] - busy_[i]);
        if (delivered < delivered_ + kLeastBytes) return rate_;
        const double seconds = std::chrono::duration<double>(std::max(time, kLeastTime)).count();
        const auto rate = static_cast<std::uint64_t>(static_cast<double>(delivered - delivered_) / seconds);
        if (time < kLeastTime) return rate_ = std::max(rate_, rate);
        delivered_ = delivered;
        busy_ = std::move(busy);
        return rate_ = rate;
    }

private:
    static constexpr std::uint64_t kLeastBytes = 32U << 10U;
    /// A shorter sending time gives only a lower bound of the rate, because the kernel counts that time in ticks of up to 10 ms.
    static constexpr Duration kLeastTime = std::chrono::milliseconds(50);

    std::uint64_t delivered_ = 0;
    std::uint64_t rate_ = 0;
    std::vector<Duration> busy_;
};

}  // namespace pccl::peer
