// Decides whether a newcomer gains on the members (catch_up_notes.h). Pure.
//
// In each round it receives the averages of the pieces that it holds, and uses the rest of its time for new pieces. It becomes
// current only if it can receive more than a whole average per round.
#pragma once

#include <algorithm>
#include <cstdint>

namespace pccl::train {

/// Detects a newcomer that fetches the state too slowly to ever catch up with the members.
class CatchUpPace {
public:
    /// `fragments` is the number of outer steps in one round of the members.
    explicit CatchUpPace(std::size_t fragments) : patience_(kRounds * std::max<std::uint64_t>(fragments, 1)) {}

    void received(std::uint64_t bytes) { received_ += bytes; }

    /// Records that the members have made `steps` outer steps with averages of `average_bytes` each. Before these steps,
    /// `current_bytes` of the newcomer's pieces were up to date, and `was_current` says whether all were.
    void advanced(std::uint64_t steps, std::uint64_t average_bytes, std::uint64_t current_bytes, bool was_current) {
        // In this case, the newcomer has not fetched for the whole round, so the measurement restarts.
        if (was_current || !has_begun_) {
            has_begun_ = true;
            steps_ = stagnant_ = 0;
            received_ = needed_ = 0;
        } else {
            steps_ += steps;
            stagnant_ = current_bytes > best_ ? 0 : stagnant_ + steps;
            needed_ += static_cast<double>(steps) * static_cast<double>(average_bytes);
        }
        best_ = std::max(best_, current_bytes);
    }

    bool falls_behind() const {
        return stagnant_ >= patience_ || (steps_ >= patience_ && static_cast<double>(received_) < needed_);
    }

private:
    static constexpr std::uint64_t kRounds = 3;

    /// The number of outer steps for which the newcomer is observed before it can count as too slow.
    const std::uint64_t patience_;
    bool has_begun_ = false;
    std::uint64_t steps_ = 0;
    /// The outer steps since the newcomer last had more up-to-date bytes than ever before.
    std::uint64_t stagnant_ = 0;
    std::uint64_t received_ = 0;
    /// The most bytes that have been up to date at the same time.
    std::uint64_t best_ = 0;
    double needed_ = 0.0;
};

}  // namespace pccl::train
