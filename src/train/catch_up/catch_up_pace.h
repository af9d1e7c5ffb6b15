// Decides whether a newcomer gains on the members (catch_up_notes.h). Pure.
//
// In each round it receives the averages of the pieces that it holds, and uses the rest of its time for new pieces. It becomes
// current only if it can receive more than a whole average per round.
#pragma once

#include <algorithm>
#include <cstdint>

namespace pccl::train {

class CatchUpPace {
public:
    /// A round has `fragments` marks.
    explicit CatchUpPace(std::size_t fragments) : patience_(kRounds * std::max<std::uint64_t>(fragments, 1)) {}

    void received(std::uint64_t bytes) { received_ += bytes; }

    /// The members have made `steps` outer steps with averages of `average_bytes` each. Before them, `current_bytes` of the
    /// newcomer's pieces had the members' mark; `was_current`: all had.
    void advanced(std::uint64_t steps, std::uint64_t average_bytes, std::uint64_t current_bytes, bool was_current) {
        if (was_current || !has_begun_) {  // it has not used the whole round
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

    const std::uint64_t patience_;
    bool has_begun_ = false;
    std::uint64_t steps_ = 0, stagnant_ = 0;
    std::uint64_t received_ = 0, best_ = 0;
    double needed_ = 0.0;
};

}  // namespace pccl::train
