// See train/catch_up/piece_choice.h.
#include "train/catch_up/piece_choice.h"

#include <algorithm>
#include <array>
#include <tuple>

#include "kernel/hash.h"

namespace pccl::train {

void PieceChoice::reset(std::vector<State> states, std::size_t first_constant, std::uint64_t seed) {
    order_.clear();
    left_to_fellows_.clear();
    if (states.size() != states_.size()) fellows_.clear();
    for (auto &[id, fellow] : fellows_)
        fellow.next = SIZE_MAX;  // until its next stock
    states_ = std::move(states);
    std::vector<std::tuple<bool, bool, std::uint64_t, std::size_t>> ranked;
    for (std::size_t i = 0; i < states_.size(); ++i) {
        const std::array<std::uint64_t, 2> key{seed, i};
        if (states_[i] != State::current)
            ranked.emplace_back(states_[i] != State::behind, i < first_constant,
                                seed != 0 ? kernel::checksum(key.data(), sizeof key) : 0, i);
    }
    std::ranges::sort(ranked);
    for (const auto &one : ranked)
        order_.push_back(std::get<3>(one));
    todo_.assign(order_.begin(), order_.end());
    current_ = states_.size() - order_.size();
}

void PieceChoice::settle(std::size_t piece, State state) {
    states_[piece] = state;
    if (state == State::current) ++current_;
    if (state != State::current) todo_.push_front(piece);
}

std::optional<std::size_t> PieceChoice::for_member(bool leaves_to_fellows) {
    while (!todo_.empty() || (!leaves_to_fellows && !left_to_fellows_.empty())) {
        std::deque<std::size_t> &queue = todo_.empty() ? left_to_fellows_ : todo_;
        const std::size_t piece = queue.front();
        queue.pop_front();
        if (states_[piece] >= State::requested) continue;
        if (&queue == &todo_ && states_[piece] == State::missing && is_covered(piece)) {
            left_to_fellows_.push_back(piece);
            continue;
        }
        states_[piece] = State::requested;
        return piece;
    }
    return std::nullopt;
}

std::optional<std::size_t> PieceChoice::for_fellow(PeerId fellow) {
    const auto found = fellows_.find(fellow);
    while (found != fellows_.end() && found->second.next < order_.size()) {
        const std::size_t piece = order_[found->second.next++];
        if (states_[piece] != State::missing || state_in(found->second, piece) != State::current) continue;
        states_[piece] = State::requested;
        return piece;
    }
    return std::nullopt;
}

std::vector<std::byte> PieceChoice::stock() const {
    std::vector<std::byte> out((states_.size() + 3) / 4);
    for (std::size_t i = 0; i < states_.size(); ++i)
        out[i / 4] |= static_cast<std::byte>(states_[i]) << (2 * (i % 4));
    return out;
}

void PieceChoice::set_stock(PeerId fellow, std::span<const std::byte> stock) {
    if (stock.size() == (states_.size() + 3) / 4)
        fellows_[fellow] = {{stock.begin(), stock.end()}, 0};
    else if (fellows_.erase(fellow) == 0)
        return;
    std::erase_if(left_to_fellows_, [&](std::size_t piece) {
        if (states_[piece] == State::missing && is_covered(piece)) return false;
        todo_.push_back(piece);
        return true;
    });
}

PieceChoice::State PieceChoice::state_in(const Fellow &fellow, std::size_t piece) {
    return static_cast<State>(fellow.stock[piece / 4] >> (2 * (piece % 4)) & std::byte{3});
}

bool PieceChoice::is_covered(std::size_t piece) const {
    return std::ranges::any_of(fellows_, [&](const auto &entry) { return state_in(entry.second, piece) != State::missing; });
}

}  // namespace pccl::train
