// Where a trainer's state comes from, and the record of its run. The trainer claims both, and join_rule.h decides by them.
#pragma once

#include <compare>
#include <cstdint>
#include <string>
#include <vector>

#include <pccl/status.h>

#include "base/ids.h"

namespace pccl {

struct Lineage {
    static constexpr unsigned kBits = 28;  ///< of `id`: checkpoints have room for these

    /// Equal for all states that descend from one beginning of a run, through joins and checkpoints. 0: none.
    std::uint32_t id = 0;
    /// Equal for the members of one unbroken group. A group that is founded again gets another one. Not in checkpoints.
    std::uint64_t founding = 0;
    /// How often an operator has rolled the run back before this state. Among states with one id, it counts before the steps.
    std::uint32_t rollbacks = 0;

    /// An id from random bits.
    static constexpr std::uint32_t id_from(std::uint64_t bits) {
        return static_cast<std::uint32_t>(bits % ((std::uint64_t{1} << kBits) - 1) + 1);
    }
};

/// "run id 3fa91c0"
inline std::string lineage_text(std::uint32_t id) {
    std::string text = "run id ";
    for (unsigned shift = Lineage::kBits; shift != 0; shift -= 4)
        text += "0123456789abcdef"[id >> (shift - 4) & 15U];
    return text;
}

/// "step 300", or "sample 9600" in shared epochs
inline std::string position_text(std::uint64_t count, bool counts_samples) {
    return (counts_samples ? "sample " : "step ") + std::to_string(count);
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

/// Checkpoints and the Python package use these numbers.
enum class RunState : std::uint8_t {
    unknown,  ///< nobody has a record, as for a checkpoint of a release before 2.4.0
    running,  ///< including a run whose peers were all interrupted
    paused,   ///< by an operator
    finished
};

/// The record of a run. The master, the members and checkpoints carry it.
struct RunRecord {
    std::uint32_t lineage = 0;
    std::uint64_t name = 0;    ///< a hash of the training's name; 0: it has none
    std::uint64_t length = 0;  ///< in inner steps; 0: not known
    RunStep furthest{};
    RunState state = RunState::unknown;
    std::uint32_t rollbacks = 0;  ///< as in Lineage. A record with more of them replaces this one
    bool operator==(const RunRecord &) const = default;
};

/// A person's decision against the furthest state of a run.
enum class Rollback : std::uint8_t {
    none,
    allowed,  ///< an operator has made the master forget the run
    made      ///< the run was last founded after that, or from an earlier checkpoint after its end
};

/// A run as the master knows it.
struct RunEntry {
    RunRecord record{};
    Rollback rollback = Rollback::none;
    std::uint32_t displaced_by = 0;  ///< the lineage of a further state that has taken its members since it was founded; or 0
    RunStep reached{};               ///< since it was last founded; not in the journal
    std::uint64_t founding = 0;      ///< the last one, as in Lineage; 0: not known
    std::uint64_t experiment = 0;    ///< of the peer that has last founded it, as in StateClaim; not in the journal
    std::uint64_t saved_step = 0;    ///< the inner step of the last checkpoint that a member has reported; not in the journal
    bool operator==(const RunEntry &) const = default;
};

/// An operator's command to all trainers.
struct RunOrder {
    enum class Kind : std::uint8_t { none, save, pause, finish };

    Kind kind = Kind::none;
    std::uint64_t number = 0;  ///< larger for a later order
    std::uint64_t step = 0;    ///< for trainers without a common average: they finish in the first round from this inner step on

    bool ends_training() const { return kind >= Kind::pause; }
    /// The largest word is that of the latest order. It is at least 4 for an order, and has no `step`.
    std::uint64_t word() const { return number << 2U | static_cast<std::uint64_t>(kind); }
    static RunOrder of_word(std::uint64_t word) { return word < 4 ? RunOrder{} : RunOrder{Kind(word & 3U), word >> 2U}; }
    bool operator==(const RunOrder &) const = default;
};

/// What the master tells trainers about their run, unasked.
struct RunNews {
    static constexpr std::uint64_t kLongAgo = UINT64_MAX;
    static constexpr std::size_t kMostRuns = 16;

    std::uint32_t lineage = 0;    ///< of the group's last run, if a peer has ended its loop there
    std::uint32_t finishers = 0;  ///< peers that have ended their loop since it was last founded
    std::uint64_t over_ms = 0;  ///< since it has finished, or its last program has left its loop; 0: neither, or it has trainers
    bool is_quiet = false;      ///< no question about newcomers gets a yes until this peer has confirmed other news
    bool must_serve = false;    ///< newcomers wait, and this peer is the first of those that hold the state
    bool is_alone = false;      ///< with `must_serve`: the run has no other member
    std::uint64_t final_step = 0;  ///< the inner step at which the last of the finishers has finished; 0: not known
    RunOrder order{};
    std::vector<RunEntry> runs{};    ///< of the group, the latest last; only for a peer that does not train
    bool has_trainers = false;       ///< with `runs`: the latest has members
    std::uint64_t further_step = 0;  ///< this member is removed next, to join a peer that has come with this inner step; or 0
    bool has_ready = false;          ///< this peer is its group's only member, and can admit a newcomer now
    bool is_abandoned = false;       ///< with `runs`: no trainer is left, and the program of the last one has chosen to end
    PeerId kept_out{};               ///< this peer is removed next, and cannot join until an operator lets that one in; or 0
    std::string cut{};               ///< this peer is refused next, and can join with this cut of the model; or ""
    std::uint32_t receipts = 0;      ///< the reports of a loop's end that this master has received from this peer
    bool operator==(const RunNews &) const = default;
};

/// Why a trainer joins.
enum class Intent : std::uint8_t {
    starts,   ///< its program has chosen the state, and trains from there
    returns,  ///< it has fallen out of its run
    resumes   ///< it continues the run of its checkpoint directory
};

struct StateClaim {
    Standing standing = Standing::none;
    Lineage lineage;
    std::uint64_t outer_steps = 0;  ///< in gossip: rounds
    PeerId former;                  ///< of this peer when it was last a member; 0: it was none
    bool mixed = false;             ///< the content is partly another state's, and the peer can restore its own
    bool apart = false;             ///< each member has a model of its own, as in gossip
    std::uint64_t inner_steps = 0;
    Intent intent = Intent::starts;
    std::uint64_t name = 0, length = 0;  ///< that its program asks for, as in RunRecord
    RunRecord record{};                  ///< that its state carries
    /// The last tensors of the offer, which its program may be changing. The member neither sends nor receives them.
    std::uint32_t withheld = 0;
    bool counts_samples = false;   ///< as its inner steps
    std::uint64_t saved_data = 0;  ///< a hash of its data set or its experiment, if a directory saves its lineage; or 0
    std::uint64_t experiment = 0;  ///< a hash of the settings and the data of a program with autosaves; or 0

    RunStep step() const { return {outer_steps, inner_steps}; }
};

/// How a trainer has ended its loop. Nobody waits for it afterwards.
enum class LoopEnd : std::uint8_t {
    visit,    ///< it has made no step
    own,      ///< its record says whether that finishes the run
    ordered,  ///< by a RunOrder
};

// Outcomes of a synchronization of trainers, which no program receives.
/// The group is not founded yet, because lost members may return.
inline constexpr pcclResult_t kMembersAwaited = pcclTooFewPeers;
/// The state that must win is mixed. Its peer restores it, and all call again.
inline constexpr pcclResult_t kStateIsMixed = pcclUpdateTopologyFailed;

}  // namespace pccl
