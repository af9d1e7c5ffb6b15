// Counts the bytes that arrive on all links of a peer, and measures their rate. Only the I/O thread updates it.
//
// It counts the bytes that were read from the sockets. On a slow path one frame takes seconds, so a count of whole frames would
// give very inaccurate rates.
#pragma once

#include <deque>
#include <map>

#include "base/time.h"
#include "peer/link/link_table.h"

namespace pccl::peer {

/// Measures how many bytes a peer receives over all its links, and at what rate.
class ArrivalMeter {
public:
    /// Adds the bytes that each link has received since the previous call. Bytes that arrived before the first call do not count.
    void look(LinkTable &links, Time now) {
        std::map<PeerId, std::uint64_t> read;
        links.for_each([&](Link &link) {
            if (!link.up()) return;
            const std::uint64_t total = read[link.other()] = link.read_bytes();
            const auto before = read_.find(link.other());
            if (before != read_.end() && total > before->second) bytes_ += total - before->second;
        });
        read_ = std::move(read);
        samples_.push_back({now, bytes_});
        while (samples_.size() > 2 && now - samples_[1].at >= kWindow)
            samples_.pop_front();
    }

    std::uint64_t bytes() const { return bytes_; }
    /// Returns the mean rate at which bytes arrived over about the last 10 seconds (`kWindow`), or 0 if it is not known yet.
    std::uint64_t bytes_per_s() const {
        if (samples_.empty() || samples_.back().at == samples_.front().at) return 0;
        const double seconds = std::chrono::duration<double>(samples_.back().at - samples_.front().at).count();
        return static_cast<std::uint64_t>(static_cast<double>(bytes_ - samples_.front().bytes) / seconds);
    }

private:
    static constexpr Duration kWindow = std::chrono::seconds(10);

    struct Sample {
        Time at;
        std::uint64_t bytes = 0;
    };

    /// Holds the total bytes that each link had received at the last call of look().
    std::map<PeerId, std::uint64_t> read_;
    std::uint64_t bytes_ = 0;
    std::deque<Sample> samples_;
};

}  // namespace pccl::peer
