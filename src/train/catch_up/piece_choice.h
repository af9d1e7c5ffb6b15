// Chooses which piece of the state a newcomer requests next, and from whom (catch_up_notes.h). Pure.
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

/// Tracks the state of each piece at one newcomer, and divides its requests between the members and other newcomers.
class PieceChoice {
public:
    /// The state of a piece at a newcomer. A piece that is `behind` needs only an average, which only members have.
    enum class State : std::uint8_t { missing, behind, requested, current };

    /// Restarts the choice for a new version of the members' state. The constant pieces, from `first_constant` on, are fetched
    /// before those of the outer state, which cost traffic in each round once they are held. `seed` chooses the order; with 0 it
    /// is ascending.
    void reset(std::vector<State> states, std::size_t first_constant, std::uint64_t seed);
    /// Records that the request for this piece has ended, and has left it in `state`.
    void settle(std::size_t piece, State state);
    bool is_complete() const { return current_ == states_.size(); }

    /// Returns the next piece to request from a member, and marks it as requested. With `leaves_to_fellows`, it skips the missing
    /// pieces that another newcomer has or has requested.
    std::optional<std::size_t> for_member(bool leaves_to_fellows);
    /// Returns the next piece to request from the other newcomer `fellow`, and marks it as requested.
    std::optional<std::size_t> for_fellow(PeerId fellow);

    /// Returns the State of all pieces, with two bits for each, to be sent to other newcomers.
    std::vector<std::byte> stock() const;
    /// Records the stock() of another newcomer, which says what pieces it has. A stock of the wrong size counts as empty.
    void set_stock(PeerId fellow, std::span<const std::byte> stock);

private:
    /// The knowledge about one other newcomer.
    struct Fellow {
        /// The other newcomer's stock(). It has an entry for each piece in `states_`.
        std::vector<std::byte> stock;
        /// The index in `order_` of the next piece to consider requesting from it.
        std::size_t next = 0;
    };
    static State state_in(const Fellow &fellow, std::size_t piece);
    bool is_covered(std::size_t piece) const;

    std::vector<State> states_;
    std::size_t current_ = 0;
    std::vector<std::size_t> order_;
    /// The pieces to request from members. It can contain pieces that are no longer wanted.
    std::deque<std::size_t> todo_;
    /// The pieces that are postponed because another newcomer has them. It can contain pieces that are no longer wanted.
    std::deque<std::size_t> left_to_fellows_;
    std::map<PeerId, Fellow> fellows_;
};

}  // namespace pccl::train
