// The state that this peer offers in a synchronization, and receives: the definition, the outer state, the counters, and the
// tensors of the method and of the program. RunMembership asks it for all facts about that state.
//
// Guarantee: after a join the state is the run's, and after a failed join it is this peer's own again.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "train/checkpoint/checkpoints.h"
#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/model_definition.h"
#include "train/core/program_facts.h"
#include "train/core/shared_epochs.h"
#include "train/core/shared_tensors.h"
#include "train/core/thawer.h"
#include "train/methods/method.h"
#include "train/run/collectives.h"
#include "train/run/run_membership.h"
#include "train/state/safeguard.h"

namespace pccl::train {

class SharedState final : public JoinHooks {
public:
    /// The arguments must outlive this object.
    SharedState(const pcclTrainerConfig_t &config, Collectives &collectives, const Life &life, const ProgramFacts &program,
                SharedEpochs &epochs, Model &model, Safeguard &safeguard, RunMembership &run, const ModelDefinition &definition,
                const SharedTensors &tensors, Checkpoints &checkpoints, Thawer &thawer)
        : config_(config), collectives_(collectives), life_(life), program_(program), epochs_(epochs), model_(model),
          safeguard_(safeguard), run_(run), definition_(definition), tensors_(tensors), checkpoints_(checkpoints),
          thawer_(thawer) {}
    /// Must be called before the first join.
    void attach(SharingHooks &method) { method_ = &method; }

    /// Joins the run under the Safeguard, and warns if the run's state has replaced a newer one. A state that is not `usable` is
    /// never sent.
    Status join_guarded(SyncResult &result, bool usable);

    std::vector<pcclTensorInfo_t> shared_state() override;
    void take_shared_state() override;
    Status accept_shared_state() override { return epochs_.accept_account(); }
    Result<bool> restore_own_state() override;
    Needs needs() const override { return {static_cast<bool>(program_.hooks.record), thawer_.can_differ()}; }
    Status match_parameters(Standing standing) override;
    Status connect() override { return method_->connect(collectives_); }
    void on_quorum(bool enough) override { method_->on_quorum(enough); }
    std::uint64_t progress() const override { return method_->progress(model_.state().counters); }
    std::uint64_t inner_progress() const override { return model_.inner_progress(); }
    std::uint64_t length() const override { return program_.run_steps; }
    bool counts_samples() const override { return static_cast<bool>(epochs_); }
    std::uint32_t withheld_tensors() const override { return method_->withheld_tensors(); }
    std::optional<bool> is_behind_directory(bool would_lead) override;
    DirectoryFacts directory() const override { return program_.setup.directory.value_or(DirectoryFacts{}); }

private:
    Status guard_state();
    Status rebuild_outer_state();

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Life &life_;
    const ProgramFacts &program_;
    SharedEpochs &epochs_;
    Model &model_;
    Safeguard &safeguard_;
    RunMembership &run_;
    const ModelDefinition &definition_;
    const SharedTensors &tensors_;
    Checkpoints &checkpoints_;
    Thawer &thawer_;
    SharingHooks *method_ = nullptr;
    /// The counters during a synchronization.
    PackedCounters shared_counters_{};
};

}  // namespace pccl::train
