// Tracks what the averages have shown about the members' states, and which of this peer's own values are not finite. Pure.
//
// Guarantee: needs_repair() is equal at all members.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "train/average/contribution_summary.h"

namespace pccl::train {

/// Collects the reasons to repair the members' states, and the faults of this peer's own parameters.
class StateHealth {
public:
    /// Which members need the run's state, because they have made no finite contribution for several rounds.
    enum class Stale : std::uint8_t { nobody, others, this_peer };
    struct Damage {
        Stale stale = Stale::nobody;
        /// Whether the outer states of the members differ.
        bool diverged = false;
    };

    explicit StateHealth(std::size_t fragments = 0) : replaced_(fragments, kAllFinite) {}

    /// Records the damage that an average has shown. Damage adds up until the repair.
    void note(Damage shown) { damage_ = {std::max(damage_.stale, shown.stale), damage_.diverged || shown.diverged}; }
    bool needs_repair() const { return damage_.diverged || damage_.stale != Stale::nobody; }
    /// Returns the recorded damage and clears it. Call it when the members synchronize to repair their states.
    Damage repair() { return std::exchange(damage_, {}); }

    /// Returns the index of the first element that was not finite when the fragment's parameters were replaced in this round, or
    /// kAllFinite if they were not replaced.
    std::size_t replaced(std::size_t fragment) const { return replaced_.at(fragment); }
    void set_replaced(std::size_t fragment, std::size_t element) { replaced_.at(fragment) = element; }
    /// Records that the fragment's pseudo-gradient is taken. If its parameters were replaced in this round, it counts as not
    /// finite, because the steps since then are not a whole round.
    void end_round(std::size_t fragment) { not_finite_ = std::exchange(replaced_.at(fragment), kAllFinite); }
    /// Returns the index of the first element of the last pseudo-gradient that is not finite, or kAllFinite if there is none.
    std::size_t not_finite() const { return not_finite_; }
    void found_not_finite(std::size_t element) {
        PCCL_ASSERT(not_finite_ == kAllFinite);
        not_finite_ = element;
    }
    /// Returns whether this peer's contribution to the last average was an outlier. Its parameters are then of no use.
    bool was_outlier() const { return was_outlier_; }
    void set_outlier(bool outlier) { was_outlier_ = outlier; }
    /// Forgets all replacements, because the program has received the outer parameters.
    void parameters_renewed() { std::ranges::fill(replaced_, kAllFinite); }
    /// Forgets all state, when this peer is out of the run.
    void reset() { *this = StateHealth(replaced_.size()); }

private:
    Damage damage_;
    std::size_t not_finite_ = kAllFinite;
    bool was_outlier_ = false;
    /// The value of replaced() for each fragment.
    std::vector<std::size_t> replaced_;
};

}  // namespace pccl::train
