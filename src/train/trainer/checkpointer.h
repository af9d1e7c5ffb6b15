// Decides what a trainer's checkpoints and snapshots contain in each phase, and continues from an exact one. train/checkpoint has
// the files.
//
// Guarantee: a checkpoint never has a mixture of two states, and an exact one does not change the course of training.
#pragma once

#include <cstdint>
#include <string>
#include <utility>

#include "train/checkpoint/checkpoints.h"
#include "train/core/interrupts.h"
#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/shared_epochs.h"
#include "train/core/shared_tensors.h"
#include "train/core/thawer.h"
#include "train/methods/method.h"
#include "train/run/island_consensus.h"
#include "train/run/run_membership.h"
#include "train/settings/method_table.h"
#include "train/state/safeguard.h"

namespace pccl::train {

class Checkpointer {
public:
    /// The arguments must outlive this object.
    Checkpointer(const pcclTrainerConfig_t &config, Interrupts &interrupts, const IslandConsensus &consensus, const Life &life,
                 ProgramFacts &program, const SharedEpochs &epochs, Model &model, const Safeguard &safeguard, RunMembership &run,
                 const SharedTensors &tensors, Checkpoints &checkpoints, Reporter &reporter, Thawer &thawer)
        : config_(config), interrupts_(interrupts), consensus_(consensus), life_(life), program_(program), epochs_(epochs),
          model_(model), safeguard_(safeguard), run_(run), tensors_(tensors), checkpoints_(checkpoints), reporter_(reporter),
          thawer_(thawer) {}
    /// Must be called before any other function.
    void attach(CheckpointHooks &method) { method_ = &method; }

    Status save(const std::string &path) const;
    /// Waits for the averages in flight, and writes an exact checkpoint.
    Status save_exact(const std::string &path);
    Status load(const std::string &path);
    Status load(const Snapshot &from);
    /// Copies an exact checkpoint to memory, or an ordinary one after the end of training.
    /// With `rest`, it can leave the large parts to that function.
    Status snapshot(const SnapshotRoom &room, SnapshotRest *rest);
    /// Copies the outer values of one parameter to `out`.
    Status outer_parameters(std::size_t index, float *out) const;

    void set_departure_room(SnapshotRoom room) { departure_room_ = std::move(room); }
    /// Saves the inner steps that a departure discards, if the program has given a room for them.
    void snapshot_before_departure();

    /// Precedes a join with the exact checkpoint `own`. Gets the digest of the state that this peer offers, and a copy of the
    /// shared tensors in which members may differ.
    Status prepare_resumption(const OwnState &own, OwnState &unequal, std::uint64_t &digest);
    /// Follows that join, if the run has this peer's state.
    Status complete_resumption(const OwnState &own, const OwnState &unequal);

private:
    bool trains_locally() const { return traits_.is_local() && life_.trains(); }
    void update_for_reading() const;
    Status write(const std::string &path, const OwnState *own) const;
    template <class Source> Status load_from(const Source &source);
    Status complete_own(OwnState &own) const;
    Status copy_to(const SnapshotRoom &room, bool is_exact, SnapshotRest *rest = nullptr);

    const pcclTrainerConfig_t &config_;
    const MethodTraits &traits_ = traits_of(config_);
    Interrupts &interrupts_;
    const IslandConsensus &consensus_;
    const Life &life_;
    ProgramFacts &program_;
    const SharedEpochs &epochs_;
    Model &model_;
    const Safeguard &safeguard_;
    RunMembership &run_;
    const SharedTensors &tensors_;
    Checkpoints &checkpoints_;
    Reporter &reporter_;
    Thawer &thawer_;
    CheckpointHooks *method_ = nullptr;
    SnapshotRoom departure_room_;
    /// The local method reports the loaded parameters before this inner step.
    std::uint64_t loaded_until_ = 0;
};

}  // namespace pccl::train
