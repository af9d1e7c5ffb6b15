// The part of a program's state that a trainer does not hold, and asks for when peers join.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/lineage.h"

namespace pccl::train {

/// The functions run only within the program's own calls of the trainer, and must not call the trainer. Each can be empty.
struct ProgramHooks {
    /// Brings the shared tensors up to date. The trainer calls it before it sends or writes them, possibly several times.
    std::function<void()> prepare_tensors;
    /// Returns the program's *record*: its schedules and counters, in any form. It is no part of the run's definition.
    std::function<std::string()> record;
    /// The *stream* of a loaded checkpoint: the number that decides the order of this peer's data.
    std::optional<std::uint64_t> stream;
    /// Whether the checkpoint directory has a further state than this one. A program with it reports its last save.
    std::function<bool(const RunRecord &)> has_further_state{};
};

/// The facts of a checkpoint directory.
struct DirectoryFacts {
    std::uint32_t lineage = 0;   ///< of its checkpoints
    std::uint64_t data = 0;      ///< as StateClaim::saved_data
    std::uint64_t uploaded = 0;  ///< bytes
    double bytes_per_s = 0.0;    ///< that its uploads take from the budget
};

/// The result of joining, for a program that has a record.
struct Introduction {
    std::string record;  ///< of a peer that had the run's state; empty: there is none
    std::uint64_t stream = 0;
};

}  // namespace pccl::train
