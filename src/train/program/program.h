// The part of a program's state that a trainer does not hold, and asks for when peers join.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/lineage.h"
#include "train/run/directory_facts.h"

namespace pccl::train {

/// The functions run only within the program's own calls of the trainer, and must not call the trainer. Each can be empty.
struct ProgramHooks {
    /// Brings the shared tensors up to date. The trainer calls it before it sends or writes them, possibly several times.
    std::function<void()> prepare_tensors;
    /// Returns the program's *record*: its schedules and counters, in any form. It is no part of the run's definition.
    std::function<std::string()> record;
    /// The *stream* of a loaded checkpoint: the number that decides the order of this peer's data.
    std::optional<std::uint64_t> stream;
    /// Returns whether the checkpoint directory has a state with more training than the given one. A program that sets this hook
    /// reports its last save.
    std::function<bool(const RunRecord &)> has_further_state{};
};

/// The result of joining, for a program that has a record.
struct Introduction {
    /// The record (schedules and counters) of a peer that had the run's state. It is empty if there is none.
    std::string record;
    /// The index that selects this peer's order of the data.
    std::uint64_t stream = 0;
};

}  // namespace pccl::train
