// Where a trainer's state comes from. The trainer claims it with each offer, and protocol/precedence.h decides by it.
#pragma once

#include <compare>
#include <cstdint>
#include <string>

#include <pccl/status.h>

#include "base/ids.h"

namespace pccl {

struct Lineage {
    static constexpr unsigned kBits = 28;  ///< of `id`: checkpoints have room for these

    /// Equal for all states that descend from one beginning of a run, through joins and checkpoints. 0: none.
    std::uint32_t id = 0;
    /// Equal for the members of one unbroken group. A group that is founded again gets another one. Not in checkpoints.
    std::uint64_t founding = 0;

    /// An id from random bits.
    static constexpr std::uint32_t id_from(std::uint64_t bits) {
        return static_cast<std::uint32_t>(bits % ((std::uint64_t{1} << kBits) - 1) + 1);
    }
};

/// "lineage 3fa91c0"
inline std::string lineage_text(std::uint32_t id) {
    std::string text = "lineage ";
    for (unsigned shift = Lineage::kBits; shift != 0; shift -= 4)
        text += "0123456789abcdef"[id >> (shift - 4) & 15U];
    return text;
}

enum class Standing : std::uint8_t {
    none = 0,  ///< the offer is not a trainer's
    fresh,     ///< a joining peer without an outer step
    unnamed,   ///< a joining peer with a checkpoint that has no lineage; the id is made from its content
    loaded,    ///< a joining peer with a checkpoint
    trained,   ///< a joining peer that has made outer steps as a member: its state may exist nowhere else
    member
};

/// How far a state is.
struct RunStep {
    std::uint64_t outer = 0, inner = 0;
    auto operator<=>(const RunStep &) const = default;  // NOLINT(modernize-use-nullptr): a false finding of version 14
};

/// What the master tells trainers about their run, unasked.
struct RunNews {
    static constexpr std::uint64_t kLongAgo = UINT64_MAX;

    std::uint32_t lineage = 0;     ///< of the group's last run, if a peer has finished it
    std::uint32_t finishers = 0;   ///< peers that have finished it since it was last founded
    std::uint64_t over_ms = 0;     ///< it has been finished and without trainers for this time; 0: it is not
    bool is_quiet = false;         ///< no question about newcomers gets a yes until this peer has confirmed other news
    bool must_serve = false;       ///< newcomers wait, and this peer is the first of those that hold the state
    bool is_alone = false;         ///< with `must_serve`: the run has no other member
    std::uint64_t final_step = 0;  ///< the inner step at which the last of the finishers has finished; 0: not known
    bool operator==(const RunNews &) const = default;
};

struct StateClaim {
    Standing standing = Standing::none;
    Lineage lineage;
    std::uint64_t outer_steps = 0;  ///< in gossip: rounds
    PeerId former;                  ///< of this peer when it was last a member; 0: it was none
    bool mixed = false;             ///< the content is partly another state's, and the peer can restore its own
    bool apart = false;             ///< each member has a model of its own, as in gossip
    std::uint64_t inner_steps = 0;

    RunStep step() const { return {outer_steps, inner_steps}; }
};

// Outcomes of a synchronization of trainers, which no program receives.
/// The group is not founded yet, because lost members may return.
inline constexpr pcclResult_t kMembersAwaited = pcclTooFewPeers;
/// The state that must win is mixed. Its peer restores it, and all call again.
inline constexpr pcclResult_t kStateIsMixed = pcclUpdateTopologyFailed;

}  // namespace pccl
