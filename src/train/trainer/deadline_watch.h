// Decides when a peer whose machine goes away must leave the run (run/leave_deadline.h).
//
// Guarantee: the processes of an island leave in the same step, even if only one of them has a deadline.
#pragma once

#include <cstdint>

#include "train/core/interrupts.h"
#include "train/methods/method.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/run/leave_deadline.h"

namespace pccl::train {

class DeadlineWatch {
public:
    /// The arguments must outlive this object.
    DeadlineWatch(Collectives &collectives, Interrupts &interrupts, IslandConsensus &consensus, const StepHooks &method)
        : collectives_(collectives), interrupts_(interrupts), consensus_(consensus), method_(method) {}

    /// Begins to watch, before a join. At the deadline a thread disconnects this peer.
    void watch();
    /// Tells all processes of an island whether any of them watches, after a join.
    Status agree_to_watch();
    void stop() { leave_.stop(); }
    void step_begins() { leave_.step_begins(); }
    void step_ends(bool communicated) { leave_.step_ends(communicated); }

    bool has_passed() const { return leave_.has_passed(); }
    /// Returns whether the next outer step would end after the deadline.
    bool would_miss() const { return leave_.comes_before(method_.steps_to_outer_step(), method_.most_seconds_to_outer_step()); }
    /// Returns whether this peer must leave in its next step. Only a single process can decide that without an agreement.
    bool leaves_alone() const { return leave_.is_watched() && consensus_.is_single_process() && would_miss(); }
    /// Follows a step in which the island has agreed on nothing else. Sets `leaves` if the island must leave at its next step.
    Status ask_island(bool &leaves);
    bool stays_for_newcomers();

private:
    Collectives &collectives_;
    Interrupts &interrupts_;
    IslandConsensus &consensus_;
    const StepHooks &method_;
    /// The steps until an island next asks about its deadline, or 0 if none of its processes can have one.
    std::uint64_t steps_to_question_ = 0;
    LeaveDeadline leave_;
};

}  // namespace pccl::train
