// Decides every join and rejoin of a trainer: the table of docs/reference/resuming.md. Pure.
//
// The joining peer decides before it fetches any state, and the master decides again at the synchronization.
//
// Guarantee: a further state of a run that can continue never receives, unless a person has rolled that run back.
// A state from before a roll-back never replaces one from after it.
#pragma once

#include <cstdint>
#include <span>

#include "base/lineage.h"

namespace pccl {

enum class JoinDecision : std::uint8_t {
    leads,       ///< the run continues with its state; members leave, and join it
    receives,    ///< the holder's state replaces its own
    waits,       ///< for lost members, or for a state from after a roll-back
    is_refused,  ///< it keeps its state, which was trained apart
    ends         ///< its run is finished or paused, and it does not train
};

/// The group that a peer joins.
struct GroupFacts {
    std::span<const RunEntry> runs;
    const StateClaim *holder = nullptr;  ///< the members' state, or else the best of the other founders; NULL: there is none
    std::uint32_t awaited = 0;           ///< the lineage of lost members that may return; or 0
};

JoinDecision decide_join(const StateClaim &joiner, const GroupFacts &group);

/// Whether a peer that has ended its loop outside the run has the run's final model.
enum class EndDecision : std::uint8_t {
    holds,    ///< the run has not changed since the peer was a member
    unknown,  ///< the master does not answer, or has no record that shows it
    missed    ///< the run has continued without the peer, or will end without it
};

/// `own` is the peer's claim after its loop.
EndDecision decide_end(const StateClaim &own, const RunNews &news);
/// Other peers have continued the run from a checkpoint or with another run's state, since this state's group was founded.
bool is_succeeded(const Lineage &own, std::span<const RunEntry> runs);
/// The master knows of a roll-back that has discarded this state.
bool is_rolled_back(const Lineage &own, std::span<const RunEntry> runs);

/// The master's entry for the run of `carried`, with the end or the roll-back if only `carried` knows of it.
RunEntry entry_for(std::span<const RunEntry> runs, const RunRecord &carried);
RunEntry entry_for(std::span<const RunEntry> runs, const StateClaim &claim);

/// The run has finished, and the peer asks neither for a greater length nor for a training of another name.
bool is_finished_for(const StateClaim &claim, const RunRecord &run);
/// The state is not that with which the finished run has ended.
bool is_before_end(const StateClaim &claim, const RunRecord &run);
/// Both runs have saved, and their data differ.
bool are_other_trainings(const StateClaim &a, const StateClaim &b);
/// Compares states of different lineages. Inner steps come first, because the rounds of two runs differ in length.
bool has_more_steps(const StateClaim &claim, const StateClaim &other);

}  // namespace pccl
