// Gives newcomers the state of a run without a trainer, in which the programs average their gradients.
//
// The peers claim their lineages as trainers do, so protocol/precedence.h chooses the source. A first synchronization names that
// peer. It then sends its record, from which the others learn which tensors exist. A second synchronization moves the tensors.
//
// Guarantee: a peer ends with the whole state of the run, or with its own. Only its own lineage replaces a trained state.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/lineage.h"
#include "base/result.h"
#include "train/run/collectives.h"

namespace pccl::train {

/// Describes the training state that a program holds. The program keeps it between calls of hand_over_state(), including across
/// connections.
struct Holding {
    /// The run to which the state belongs. Its id is 0 if no run has had the state.
    Lineage lineage;
    /// The id that this peer had when it was last a member.
    PeerId former;
    /// The training step of the state. The program sets it before each call.
    std::uint64_t step = 0;
    /// Whether the last call has succeeded on the present connection.
    bool is_member = false;
};

/// The callbacks through which hand_over_state() reads and replaces the program's state.
struct HandoverHooks {
    std::function<std::string()> record;
    /// Makes the program take over the run's record (its schedules and counters). The program must stay able to undo that, and
    /// all later writes to its tensors.
    std::function<Status(const std::string &)> adopt;
    std::function<Status(std::vector<pcclTensorInfo_t> &)> tensors;
    /// Gives the program the state that it had before `adopt`.
    std::function<void()> undo;
};

/// Gives the newcomers the run's state, and blocks until then. All members call this at the same step. Among peers that begin a
/// run at one step, the highest `rank` supplies the state, and then the earliest peer. After kMembersAwaited, the caller must
/// admit the peers that wait, and call again.
Status hand_over_state(Collectives &collectives, Holding &holding, std::uint64_t rank, const HandoverHooks &program);

}  // namespace pccl::train
