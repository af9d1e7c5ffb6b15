// Divides the programs' gradient accumulation among the members, so that the fleet keeps one machine's batch and its number of
// updates. docs/internals/auto-diloco.md has formulas and reasons.
//
// Guarantee: a lone member keeps its accumulation, and none gets more than its own. The result depends on the reports only,
// through operations that IEEE 754 defines exactly, so all members get the same. Pure; the caller sets a FloatMode.
#pragma once

#include <string>

#include "train/epochs/sample_account.h"

namespace pccl::train {

/// The result of dividing the gradient accumulation, at the member with the highest throughput.
struct Division {
    /// The batches in each step that the program has stated for a single machine.
    std::uint64_t stated = 1;
    /// The batches in each step that the run has planned.
    std::uint64_t batches = 1;
    /// Whether the time of the optimizer's step has prevented a division into fewer batches.
    bool is_limited = false;
    /// Whether the optimizers of all members normalize their steps, as Adam does.
    bool is_adaptive = false;

    double divisor() const { return static_cast<double>(stated) / static_cast<double>(batches); }
    /// Returns a clause for the log such as ", with 2 of the program's 8 batches in each step", or "" if nothing is divided.
    std::string choice_text() const;
    /// Returns a sentence for the log that explains `is_limited`, or "" if that is false.
    std::string reason_text() const;
};

/// Plans the batches in each member's step, and rewrites the reports to describe such steps. If `divides` is false, each member
/// gets the number that its program has stated.
Division divide_accumulation(std::span<SampleReport> reports, std::uint64_t run_samples, bool divides);

}  // namespace pccl::train
