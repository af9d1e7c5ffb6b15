// What the averages have shown about the members' states, and which of this peer's own values are not finite. Pure.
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

class StateHealth {
public:
    /// Which members need the run's state, because they have made no finite contribution for several rounds.
    enum class Stale : std::uint8_t { nobody, others, this_peer };
    struct Damage {
        Stale stale = Stale::nobody;
        bool diverged = false;  ///< outer states differ
    };

    explicit StateHealth(std::size_t fragments = 0) : replaced_(fragments, kAllFinite) {}

    /// An average has shown this. Damage adds up until the repair.
    void note(Damage shown) { damage_ = {std::max(damage_.stale, shown.stale), damage_.diverged || shown.diverged}; }
    bool needs_repair() const { return damage_.diverged || damage_.stale != Stale::nobody; }
    /// The members synchronize now. Returns the reason.
    Damage repair() { return std::exchange(damage_, {}); }

    /// The first parameter of the fragment that was not finite at a replacement in its round; or kAllFinite.
    std::size_t replaced(std::size_t fragment) const { return replaced_.at(fragment); }
    void set_replaced(std::size_t fragment, std::size_t element) { replaced_.at(fragment) = element; }
    /// The fragment's pseudo-gradient is taken. After a replacement, the steps since then are not a whole round.
    void end_round(std::size_t fragment) { not_finite_ = std::exchange(replaced_.at(fragment), kAllFinite); }
    /// The first element of the last pseudo-gradient that is not finite; or kAllFinite.
    std::size_t not_finite() const { return not_finite_; }
    void found_not_finite(std::size_t element) {
        PCCL_ASSERT(not_finite_ == kAllFinite);
        not_finite_ = element;
    }
    /// Whether this peer's contribution to the last average was an outlier. Its parameters are then of no use.
    bool was_outlier() const { return was_outlier_; }
    void set_outlier(bool outlier) { was_outlier_ = outlier; }
    /// The program has the outer parameters.
    void parameters_renewed() { std::ranges::fill(replaced_, kAllFinite); }
    /// This peer is out of the run.
    void reset() { *this = StateHealth(replaced_.size()); }

private:
    Damage damage_;
    std::size_t not_finite_ = kAllFinite;
    bool was_outlier_ = false;
    std::vector<std::size_t> replaced_;  ///< by fragment
};

}  // namespace pccl::train
