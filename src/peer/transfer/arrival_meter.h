// Counts the bytes that arrive on all links of a peer, and measures their rate. I/O thread only.
//
// On a slow path one frame takes seconds, so a count of whole frames would give rates that are far from the truth.
#pragma once

#include <deque>
#include <map>

#include "base/time.h"
#include "peer/link/link_table.h"

namespace pccl::peer {

class ArrivalMeter {
public:
    /// Bytes that arrived before the first call are not counted.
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
    /// The mean of the last kWindow.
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

    std::map<PeerId, std::uint64_t> read_;  ///< of each link at the last look
    std::uint64_t bytes_ = 0;
    std::deque<Sample> samples_;
};

}  // namespace pccl::peer
