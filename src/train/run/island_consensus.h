// Decisions that the processes of an island make together (pcclIslandConsensus_t). The processes of an island hold one copy of
// the model, and each is in a group of its own.
//
// Guarantee: all processes of an island get the same answer to each question, or all get a failure. After a failure no further
// question is asked until begin(). A process without an island agrees with itself. One thread at a time uses this.
#pragma once

#include <cstdint>
#include <utility>

#include <pccl/train.h>

#include "base/result.h"

namespace pccl::train {

class IslandConsensus {
public:
    enum class Topic : std::uint32_t {
        newcomers = 1,
        world,
        repair,
        outcome,
        attendance,
        lateness,
        continuation,
        size,
        catching_up,
        founding,
        step,
        deadline,
        thawing,
        turn,
        order,
        samples
    };

    IslandConsensus(pcclIslandConsensus_t agree, void *context) : agree_(agree), context_(context) {}

    /// True if this process is in no island.
    bool is_single_process() const { return !agree_; }
    /// Replaces a value above 0 by the smallest that any process of the island has.
    Status smallest(Topic topic, std::uint64_t &value);
    /// Replaces a value below 2^63 - 1 by the largest.
    Status largest(Topic topic, std::uint64_t &value);
    /// Sets `flag` if it is set in any process of the island.
    Status any(Topic topic, bool &flag);
    /// The outcome of a call for the whole island. `mine` is the outcome in this process. A failure in one process is a failure
    /// in all. Sets `leave` if it is set in any process.
    Status conclude(Status mine, bool &leave);
    Status conclude(Status mine) {
        bool leave = false;
        return conclude(std::move(mine), leave);
    }
    /// The island is complete again: questions can be asked.
    void begin() { broken_ = false; }

private:
    Status ask(Topic topic, std::uint64_t &value);

    const pcclIslandConsensus_t agree_;
    void *const context_;
    bool broken_ = false;
};

}  // namespace pccl::train
