// Which piece a newcomer requests next, and from whom (catch_up_notes.h). Pure.
//
// The other newcomers are its *fellows*. Each fetches the pieces from the members in an order of its own, and leaves out those
// that a fellow has or has requested. So the members send each piece about once, however many newcomers there are.
// Guarantee: for_member(false) gives every missing piece in the end, whatever the fellows have stated.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"

namespace pccl::train {

class PieceChoice {
public:
    /// A piece that is `behind` needs only an average, which members alone have.
    enum class State : std::uint8_t { missing, behind, requested, current };

    /// Begins with a new mark. The pieces from `first_constant` on come before those of the outer state, because holding these
    /// costs bytes in each round. `seed` chooses the order; 0: ascending.
    void reset(std::vector<State> states, std::size_t first_constant, std::uint64_t seed);
    /// The request of this piece has ended.
    void settle(std::size_t piece, State state);
    bool is_complete() const { return current_ == states_.size(); }

    /// These two mark their result as requested.
    std::optional<std::size_t> for_member(bool leaves_to_fellows);
    std::optional<std::size_t> for_fellow(PeerId fellow);

    /// Two bits for each piece: its State.
    std::vector<std::byte> stock() const;
    /// Replaces what is known about a fellow. A stock of another size counts as empty.
    void set_stock(PeerId fellow, std::span<const std::byte> stock);

private:
    struct Fellow {
        std::vector<std::byte> stock;  ///< covers all of `states_`
        std::size_t next = 0;          ///< in `order_`
    };
    static State state_in(const Fellow &fellow, std::size_t piece);
    bool is_covered(std::size_t piece) const;

    std::vector<State> states_;
    std::size_t current_ = 0;
    std::vector<std::size_t> order_;
    std::deque<std::size_t> todo_, left_to_fellows_;  ///< both can have pieces that are no longer wanted
    std::map<PeerId, Fellow> fellows_;
};

}  // namespace pccl::train
