// How a peer ends its training, by its program's call or by an operator's order, and what that means for the run's record.
//
// Guarantee: the members learn of an order to end from one average, so they end with one model. In gossip they finish at
// a step that the master names, and pause with their own models. A peer reports a finished run only after it has asked the master
// whether that run has continued without it, and warns if it gets no answer.
#pragma once

#include <cstdint>

#include "train/core/interrupts.h"
#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/stop_state.h"
#include "train/methods/method.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/run/run_membership.h"
#include "train/settings/method_table.h"
#include "train/trainer/deadline_watch.h"
#include "train/trainer/departure.h"
#include "train/trainer/membership.h"

namespace pccl::train {

class Ending {
public:
    /// The arguments must outlive this object.
    Ending(const pcclTrainerConfig_t &config, Collectives &collectives, Interrupts &interrupts, IslandConsensus &consensus,
           Life &life, const ProgramFacts &program, StopState &stop, const Model &model, RunMembership &run, Reporter &reporter,
           Membership &membership, Method &method, DeadlineWatch &deadline, Departure &departure)
        : config_(config), collectives_(collectives), interrupts_(interrupts), consensus_(consensus), life_(life),
          program_(program), stop_(stop), model_(model), run_(run), reporter_(reporter), membership_(membership), method_(method),
          deadline_(deadline), departure_(departure) {}

    // Trainer has these calls of the program under the same names, and describes them.

    Status finish(bool last_round);
    void end_without_finish();
    bool confirm_end();
    void note_other_end();
    void take_final_model(std::uint64_t step);

    /// Records that the program is about to end its loop early.
    void stop_for(StopCause cause);
    Outcome outcome() const;
    /// Ends a trainer whose join has found the run finished. `why` is the error of that join.
    Status end_without_joining(const Error &why);

    /// Returns the order that this peer must obey after the present step.
    RunOrder next_order() const;
    Status obey(const RunOrder &order);

private:
    Status finish_training(bool last_round);
    Status end_loop(bool last_round);
    Status check_end();
    void give_up_end();
    RunState state_after_loop() const;
    void note_finished();

    const pcclTrainerConfig_t &config_;
    const MethodTraits &traits_ = traits_of(config_);
    Collectives &collectives_;
    Interrupts &interrupts_;
    IslandConsensus &consensus_;
    Life &life_;
    const ProgramFacts &program_;
    StopState &stop_;
    const Model &model_;
    RunMembership &run_;
    Reporter &reporter_;
    Membership &membership_;
    Method &method_;
    DeadlineWatch &deadline_;
    Departure &departure_;
};

}  // namespace pccl::train
