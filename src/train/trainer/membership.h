// Whether this peer is in its run: how it enters, what follows each synchronization, and how it returns after it has fallen out.
//
// A peer that has fallen out claims its run at its next inner step, because the master waits for it only for a limited time.
// While no master answers, it makes the rest of its round, in which the program may finish. At the end of the round it waits for
// a master.
#pragma once

#include <cstdint>
#include <optional>
#include <utility>

#include "train/checkpoint/checkpoints.h"
#include "train/core/interrupts.h"
#include "train/core/life.h"
#include "train/core/membership_calls.h"
#include "train/core/model.h"
#include "train/core/participation.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/shared_tensors.h"
#include "train/core/stop_state.h"
#include "train/methods/method.h"
#include "train/program/final_values.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/run/run_membership.h"
#include "train/trainer/checkpointer.h"
#include "train/trainer/shared_state.h"

namespace pccl::train {

class Membership final : public MembershipCalls {
public:
    /// The arguments must outlive this object.
    Membership(const pcclTrainerConfig_t &config, Collectives &collectives, const Interrupts &interrupts,
               IslandConsensus &consensus, Life &life, const Participation &participation, ProgramFacts &program, StopState &stop,
               Model &model, RunMembership &run, const SharedTensors &tensors, Checkpoints &checkpoints,
               FinalValues &final_values, Reporter &reporter, SharedState &shared_state, Checkpointer &checkpointer)
        : config_(config), collectives_(collectives), interrupts_(interrupts), consensus_(consensus), life_(life),
          participation_(participation), program_(program), stop_(stop), model_(model), run_(run), tensors_(tensors),
          checkpoints_(checkpoints), final_values_(final_values), reporter_(reporter), shared_state_(shared_state),
          checkpointer_(checkpointer) {}
    /// Must be called before the first join.
    void attach(Method &method) { method_ = &method; }

    Status enter() override;
    Status record_sync(const SyncResult &result) override;
    void set_world_size(std::uint32_t world) override;
    bool joins_again_after(const Status &outcome) const override {
        return is_cut_off(outcome) && config_.rejoin_ms != 0 && !interrupts_.is_raised();
    }
    /// Returns `outcome`. If that is a failure, this peer no longer counts as training.
    Status leave_on_failure(Status outcome);

    /// Returns success, or the reason why this peer makes inner steps outside the run.
    const Status &in_run() const { return in_run_; }
    /// Returns in_run(), and gives up the return to the run.
    Status forget_absence() { return std::exchange(in_run_, {}); }
    /// Returns whether the next step must try to join again.
    bool must_claim() const;
    /// Joins again after `cause`. Unless it is `patient`, it succeeds outside the run while no master answers.
    Status rejoin(const Status &cause, bool patient);

    /// Returns what this peer received at its last join. It is empty unless the program has a record.
    const Introduction &introduction() const { return introduction_; }

private:
    Status check_parts_agree();
    Status introduce_peers(bool newcomer);

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Interrupts &interrupts_;
    IslandConsensus &consensus_;
    Life &life_;
    const Participation &participation_;
    ProgramFacts &program_;
    StopState &stop_;
    Model &model_;
    RunMembership &run_;
    const SharedTensors &tensors_;
    Checkpoints &checkpoints_;
    FinalValues &final_values_;
    Reporter &reporter_;
    SharedState &shared_state_;
    Checkpointer &checkpointer_;
    Method *method_ = nullptr;
    Status in_run_;
    /// The time of the next attempt to join, while this peer is outside the run.
    Clock::Time next_claim_;
    std::uint64_t step_before_join_ = 0;
    Introduction introduction_;
    /// The program's stream of data from the first join on, if the program has a record.
    std::optional<std::uint64_t> stream_;
};

}  // namespace pccl::train
