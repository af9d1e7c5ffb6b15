// All processes that this one has started, directly or not. A script or torchrun can end before its trainer, which would stay a
// member of the run.
#pragma once

#include <optional>
#include <vector>

#include <sys/types.h>

namespace pccl::tools {

/// From now on, a descendant whose parent ends becomes a child of this process.
void adopt_orphans();

/// Those that have not been reaped, without `except` and their own.
std::vector<pid_t> descendants(const std::vector<pid_t> &except);

/// Reaps the children that have ended, up to the first one in `known`. Returns the wait status of the last one.
std::optional<int> reap_orphans(const std::vector<pid_t> &known);

}  // namespace pccl::tools
