// How a peer leaves the run on request: after an outer step, or within a round if its machine goes away before that.
//
// Guarantee: the inner steps of a round that has not ended reach no average. The members see a peer that has left, not a lost
// one.
#pragma once

#include <string>

#include "train/core/interrupts.h"
#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/reporter.h"
#include "train/core/stop_state.h"
#include "train/methods/method.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/run/run_membership.h"
#include "train/settings/method_table.h"
#include "train/trainer/checkpointer.h"
#include "train/trainer/deadline_watch.h"
#include "train/trainer/membership.h"

namespace pccl::train {

class Departure {
public:
    /// The arguments must outlive this object.
    Departure(const pcclTrainerConfig_t &config, Collectives &collectives, Interrupts &interrupts, IslandConsensus &consensus,
              Life &life, StopState &stop, Model &model, RunMembership &run, Reporter &reporter, Checkpointer &checkpointer,
              Membership &membership, Method &method, DeadlineWatch &deadline)
        : config_(config), collectives_(collectives), interrupts_(interrupts), consensus_(consensus), life_(life), stop_(stop),
          model_(model), run_(run), reporter_(reporter), checkpointer_(checkpointer), membership_(membership), method_(method),
          deadline_(deadline) {}

    /// Applies the last averages, and gives the program the outer parameters. With `last_round`, the inner steps since the last
    /// outer step are averaged first.
    Status end_training(bool last_round = false);
    Status depart(bool within_round);

    // These functions leave without the members. Unless `may_write` is true, they leave the program's parameters alone, and
    // publish_after_departure() must follow.

    Status depart_at_deadline(bool may_write);
    /// Returns `outcome`, unless the deadline or the end of the run has caused it.
    Status depart_if_over(Status outcome, bool may_write);
    /// Logs `why`.
    Status depart_alone(bool may_write, const std::string &why);
    Status publish_after_departure();

    /// Records that the run continues without this peer, unless it leaves on purpose.
    void note_left_behind();
    /// Shows in the status that this peer has left, and tells pccl-run whether its run is unfinished.
    void show_departure();

private:
    const pcclTrainerConfig_t &config_;
    const MethodTraits &traits_ = traits_of(config_);
    Collectives &collectives_;
    Interrupts &interrupts_;
    IslandConsensus &consensus_;
    Life &life_;
    StopState &stop_;
    Model &model_;
    RunMembership &run_;
    Reporter &reporter_;
    Checkpointer &checkpointer_;
    Membership &membership_;
    Method &method_;
    DeadlineWatch &deadline_;
};

}  // namespace pccl::train
