// Judges a run by the reports of its trainers: whether it learns, when it ends, whether each machine helps, and what a total loss
// would cost. Pure.
//
//   no outer step   the last averages were not finite, so the model does not change
//   overdue round   no program makes a step and no average travels, for longer than their earlier pauses explain
//   save fails      a member's last save has failed
//   left out        a member's contributions are not finite or are outliers, or the rounds continue without its program
//   slow machine    the others spend much of their time waiting for one member's steps
#pragma once

#include "protocol/run_status.h"
#include "protocol/status/run_snapshot.h"

namespace pccl::protocol {

struct Training {
    std::vector<TrainingStatus> groups;  ///< those with trainers; if there are none, those that had some
    std::map<PeerId, Share> shares;
    std::vector<Finding> problems;  ///< the worst first
};

Training training_of(const RunSnapshot &run);
/// "round 12 ended 3 s ago with 4 contributors; their median loss is 2.31".
std::string training_text(const TrainingStatus &training);

}  // namespace pccl::protocol
