// Makes the calls in which a program's method can make a round: a step, a full sync, and a sync while the program waits for
// samples.
//
// Around the method's part, it decides whether this peer joins again, rests, leaves or obeys an order. Guarantee: the processes
// of an island take the same decision in the same call, and a step that was not due leaves the parameters alone.
#pragma once

#include <cstdint>
#include <string>

#include "train/core/interrupts.h"
#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/shared_epochs.h"
#include "train/methods/method.h"
#include "train/program/final_values.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/run/run_membership.h"
#include "train/settings/method_table.h"
#include "train/trainer/deadline_watch.h"
#include "train/trainer/departure.h"
#include "train/trainer/ending.h"
#include "train/trainer/membership.h"

namespace pccl::train {

class Stepper {
public:
    /// The arguments must outlive this object.
    Stepper(const pcclTrainerConfig_t &config, Collectives &collectives, Interrupts &interrupts, IslandConsensus &consensus,
            const Life &life, ProgramFacts &program, const SharedEpochs &epochs, Model &model, RunMembership &run,
            FinalValues &final_values, Reporter &reporter, Membership &membership, Method &method, DeadlineWatch &deadline,
            Departure &departure, Ending &ending)
        : config_(config), collectives_(collectives), interrupts_(interrupts), consensus_(consensus), life_(life),
          program_(program), epochs_(epochs), model_(model), run_(run), final_values_(final_values), reporter_(reporter),
          membership_(membership), method_(method), deadline_(deadline), departure_(departure), ending_(ending) {}

    Status step(bool end_round);
    /// Returns whether the next step may read and write the parameters. The step keeps to the last answer.
    bool next_step_is_due();
    /// Forgets that answer, before a join.
    void reset() { next_step_ = NextStep::undecided; }
    Status synchronize(const std::string &attachment);
    /// Launches or completes one sync.
    Status sync_while_waiting(const std::string &attachment);

private:
    enum class NextStep : std::uint8_t {
        undecided,
        /// The program has learnt that the step leaves the parameters alone.
        rests,
        /// The step tries to join the run again.
        claims,
        /// The step leaves the run, in all processes of an island.
        leaves
    };

    Status check_end_of_round() const;
    void look_at_deadline();
    void look_at_membership();
    Status ask_island_about_deadline();
    Status make_step(bool end_round);
    Status advance_or_rejoin(bool end_round, bool is_due);
    Status end_step(Status outcome, RunOrder order, bool within_round);

    const pcclTrainerConfig_t &config_;
    const MethodTraits &traits_ = traits_of(config_);
    Collectives &collectives_;
    Interrupts &interrupts_;
    IslandConsensus &consensus_;
    const Life &life_;
    ProgramFacts &program_;
    const SharedEpochs &epochs_;
    Model &model_;
    RunMembership &run_;
    FinalValues &final_values_;
    Reporter &reporter_;
    Membership &membership_;
    Method &method_;
    DeadlineWatch &deadline_;
    Departure &departure_;
    Ending &ending_;
    NextStep next_step_ = NextStep::undecided;
};

}  // namespace pccl::train
