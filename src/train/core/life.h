// The phases of a Trainer's life, and the transitions between them. Pure.
#pragma once

#include <cstdint>

#include "base/assert.h"
#include "base/result.h"

namespace pccl::train {

enum class Phase : std::uint8_t {
    /// The trainer has never been in a run.
    made,
    /// The trainer is in a run, or is joining it again by itself.
    training,
    /// A call has failed, and the other members may be in the middle of their round.
    failed,
    /// Training has ended normally.
    finished,
    /// The trainer has left on request, in a step that must not write the parameters. finish() writes them.
    departing,
    /// The trainer has left the run on request.
    departed,
    /// The trainer no longer uses the communicator.
    closed
};

inline Error closed_error() { return {pcclInvalidUsage, "this trainer is closed. Make a new one"}; }

/// Tracks the Phase of a Trainer, and asserts that each transition is allowed.
class Life {
public:
    Phase phase() const { return closed_ ? Phase::closed : reached_; }
    /// Returns the last phase other than `closed`. After the trainer was closed, that phase still says what its state means.
    Phase reached() const { return reached_; }
    bool is_closed() const { return closed_; }
    bool has_joined() const { return reached_ != Phase::made; }
    bool trains() const { return reached_ == Phase::training; }
    bool has_left() const { return reached_ == Phase::departing || reached_ == Phase::departed; }

    /// Records that a call of join() begins. That call must end with enter() or fail().
    void begin_join() {
        PCCL_ASSERT(!trains());
        if (has_joined()) reached_ = Phase::finished;
    }
    void enter() {
        PCCL_ASSERT(reached_ == Phase::made || reached_ == Phase::finished || trains());
        reached_ = Phase::training;
    }
    void fail() {
        PCCL_ASSERT(!has_left());
        if (has_joined()) reached_ = Phase::failed;
    }
    void finish() {
        PCCL_ASSERT(trains() || reached_ == Phase::finished);
        reached_ = Phase::finished;
    }
    void begin_departure() {
        PCCL_ASSERT(has_joined());
        reached_ = Phase::departing;
    }
    void depart() {
        PCCL_ASSERT(reached_ == Phase::finished || reached_ == Phase::departing);
        reached_ = Phase::departed;
    }
    void close() { closed_ = true; }

private:
    Phase reached_ = Phase::made;
    bool closed_ = false;
};

}  // namespace pccl::train
