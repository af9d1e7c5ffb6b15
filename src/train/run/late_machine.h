// Decides from the master's news whether a machine without a state would begin or join the wrong run. Pure.
#pragma once

#include <algorithm>
#include <cstdint>

#include "base/lineage.h"
#include "train/run/directory_facts.h"

namespace pccl::train {

/// Returns the step at which other machines have saved an unfinished run of the program's experiment that has no members, or 0.
inline std::uint64_t step_saved_elsewhere(const RunNews &news, const DirectoryFacts &directory) {
    if (directory.experiment == 0 || directory.repeats || news.runs.empty() || news.has_trainers) return 0;
    const RunEntry &last = news.runs.back();
    const bool is_open = last.record.state != RunState::finished && last.rollback != Rollback::allowed;
    return is_open && last.experiment == directory.experiment ? last.saved_step : 0;
}

/// Returns whether the master has seen an earlier training without a name, such as the first fold of a cross-validation.
inline bool has_earlier_unnamed_run(const RunNews &news) {
    const auto unnamed = std::ranges::count_if(news.runs, [](const RunEntry &run) { return run.record.name == 0; });
    return unnamed > (news.has_trainers ? 1 : 0);
}

}  // namespace pccl::train
