// Divides the programs' gradient accumulation among the members, so that the fleet keeps one machine's batch and its number of
// updates. docs/internals/auto-rules.md has formulas and reasons.
//
// Guarantee: a lone member keeps its accumulation, and none gets more than its own. The result depends on the reports only,
// through operations that IEEE 754 defines exactly, so all members get the same. Pure; the caller sets a FloatMode.
#pragma once

#include <string>

#include "train/epochs/sample_account.h"

namespace pccl::train {

/// The outcome at the member with the highest throughput.
struct Division {
    std::uint64_t stated = 1, batches = 1;  ///< as in Accumulation
    bool is_limited = false;                ///< by the time of the optimizer's step
    bool is_adaptive = false;               ///< as in Accumulation, of all members

    double divisor() const { return static_cast<double>(stated) / static_cast<double>(batches); }
    /// ", with 2 of the program's 8 batches in each step", or nothing.
    std::string choice_text() const;
    /// A further sentence, or nothing.
    std::string reason_text() const;
};

/// Changes the steps of the reports to the planned ones. Unless the run `divides`, these are the programs' own.
Division divide_accumulation(std::span<SampleReport> reports, std::uint64_t run_samples, bool divides);

}  // namespace pccl::train
