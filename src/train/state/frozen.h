// Frozen parameters that the program can begin to train. Pure.
//
// Such a parameter is a shared tensor without an outer state, until it *thaws*: the trainer then adds it to its parameters. It
// never freezes again. The *catalogue* lists the trained and the frozen parameters in one order, which is the same at all peers
// whichever of them have thawed.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include "train/state/layout.h"

namespace pccl::train {

/// A peer's vote on whether one parameter is trained or frozen. The highest vote counts.
enum class ThawVote : std::uint64_t {
    /// The parameter is frozen at this peer, but its program expects that it will be trained.
    open,
    /// This peer has no trained state yet, and has the parameter among its trained ones.
    wish,
    /// The parameter is frozen at this peer, so a peer that only votes `wish` has another definition of the model.
    veto,
    /// A trained state contains the parameter, or a member has begun to train it.
    required
};

struct FrozenParameter {
    std::string name;
    /// The name of the shared tensor that holds the parameter's memory while it is frozen.
    std::string shared_name;
    pcclDataType_t type = pcclFloat;
    std::size_t count = 0;
    /// The index of the parameter's line in the model's definition, which peers compare.
    std::size_t line = 0;
    /// The text that replaces the parameter's line in the definition when it thaws.
    std::string trained_line;
    /// Whether the program expects that the parameter will be trained; see ThawVote::open.
    bool is_expected = false;
    /// Whether the program has begun to train the parameter.
    bool is_wanted = false;
    /// Whether an average has left out this peer's contribution since the program began to train the parameter.
    bool is_spoiled = false;
};

/// The frozen parameters, by their index in the list of all trained and frozen parameters (the catalogue).
using FrozenParameters = std::map<std::size_t, FrozenParameter>;

/// The last parameters of a trainer can be *optional*: a fresh peer drops them if the run does not have them.
struct OptionalParameters {
    std::size_t count = 0;
    /// Peers compare a text with one line for each tensor of their models. The lines from this index on describe the parameters
    /// that a newcomer drops if the run does not train them.
    std::size_t first_line = 0;
};

/// Calls `trained(index)` or `still_frozen(place, parameter)` for each parameter, in the order that all peers share. `place` is
/// its index in that order, and `index` counts only the trained ones.
template <class Trained, class Frozen>
void for_each_entry(std::size_t parameters, const FrozenParameters &frozen, Trained trained, Frozen still_frozen) {
    auto next = frozen.begin();
    for (std::size_t place = 0, index = 0; place < parameters + frozen.size(); ++place) {
        if (next != frozen.end() && next->first == place)
            still_frozen(place, (next++)->second);
        else
            trained(index++);
    }
}

/// Describes how the flat state changes when parameters thaw.
struct Growth {
    struct Move {
        std::size_t from = 0;
        std::size_t to = 0;
        std::size_t count = 0;
    };
    static constexpr std::size_t kNew = SIZE_MAX;

    /// Where the existing elements move in the flat state, sorted by `to`.
    std::vector<Move> moves;
    /// The segments of the new layout that belong to the thawed parameters.
    std::vector<Segment> added;

    /// Computes the change to `layout`. `before` has the earlier segments, sorted by parameter. `former` has the earlier index of
    /// each parameter of `layout`, or kNew.
    static Growth between(std::span<const Segment> before, const Layout &layout, std::span<const std::size_t> former) {
        Growth out;
        for (const Fragment &fragment : layout.fragments) {
            for (const Segment &now : fragment.segments) {
                const std::size_t index = former[now.parameter];
                if (index == kNew) out.added.push_back(now);
                auto old = std::ranges::lower_bound(before, index, {}, &Segment::parameter);
                for (; old != before.end() && old->parameter == index; ++old) {
                    const std::size_t first = std::max(old->first, now.first);
                    const std::size_t end = std::min(old->first + old->count, now.first + now.count);
                    if (first < end)
                        out.moves.push_back({old->flat + first - old->first, now.flat + first - now.first, end - first});
                }
            }
        }
        return out;
    }
};

}  // namespace pccl::train
