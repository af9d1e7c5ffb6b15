// Decides from a probe of the links whether this peer is suspended, and waits for the end of that rest (rest.h).
//
// Guarantee: the processes of an island return together.
#pragma once

#include <optional>

#include "train/core/interrupts.h"
#include "train/core/reporter.h"
#include "train/methods/adaptive/link_probe.h"
#include "train/methods/adaptive/rest.h"

namespace pccl::train {

class Suspension {
public:
    /// The references must outlive this object.
    Suspension(const pcclTrainerConfig_t &config, Collectives &collectives, const Interrupts &interrupts,
               IslandConsensus &consensus, RunMembership &run, Reporter &reporter)
        : config_(config), collectives_(collectives), interrupts_(interrupts), consensus_(consensus), run_(run),
          reporter_(reporter) {}

    /// Acts on the probe with which the members have decided to suspend a peer, if they have. All members must call it.
    Status follow_probe(const std::optional<LinkProbe> &decided, const Plan &plan);
    /// Returns whether a suspension of this peer will begin at the end of a step.
    bool is_pending() const { return rest_.has_value(); }
    /// Returns the terms of that suspension, which are empty if another process of the island has them.
    RestTerms terms() const { return rest_.value_or(RestTerms{}); }
    void cancel() { rest_.reset(); }
    /// Blocks outside the run until this peer can return. Fails if it must end instead.
    Status await_end(RestTerms terms);

private:
    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Interrupts &interrupts_;
    IslandConsensus &consensus_;
    RunMembership &run_;
    Reporter &reporter_;
    std::optional<RestTerms> rest_;
    /// How often this peer has been suspended.
    unsigned rests_ = 0;
};

}  // namespace pccl::train
