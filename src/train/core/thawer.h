// Adds frozen parameters to the outer state during a run (state/frozen.h).
//
// Guarantee: the elements of the other parameters keep their values in all buffers. Members that average thaw the same parameters
// at the same point of the run, with the same values. A peer that joins first thaws what the run has thawed.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "train/checkpoint/checkpoints.h"
#include "train/core/interrupts.h"
#include "train/core/model.h"
#include "train/core/model_definition.h"
#include "train/core/reporter.h"
#include "train/core/shared_tensors.h"
#include "train/run/collectives.h"
#include "train/run/run_membership.h"
#include "train/state/frozen.h"

namespace pccl::train {

/// The part of a method that has buffers with the layout of the outer state.
class GrowthHook {
public:
    /// Replaces the outer state by a larger one. `before` gets the old state, and `growth` the moves of its elements.
    using Grow = std::function<Status(OuterState &before, Growth &growth)>;

    virtual ~GrowthHook() = default;
    /// Parameters thaw. The method must end its use of the buffers, call `grow`, and move its own buffers to the new state.
    virtual Status regrow(const Grow &grow) = 0;
};

class Thawer {
public:
    /// The changes on which the members have agreed before a synchronization.
    struct Match {
        std::vector<std::uint64_t> votes;
        bool drops_optional = false;
    };

    /// The arguments must outlive this object.
    Thawer(const pcclTrainerConfig_t &config, Collectives &collectives, const Interrupts &interrupts, Model &model,
           RunMembership &run, ModelDefinition &definition, SharedTensors &tensors, Checkpoints &checkpoints, Reporter &reporter,
           FrozenParameters frozen)
        : config_(config), collectives_(collectives), interrupts_(interrupts), model_(model), run_(run), definition_(definition),
          tensors_(tensors), checkpoints_(checkpoints), reporter_(reporter), frozen_(std::move(frozen)) {}
    /// Must be called before parameters thaw.
    void attach(GrowthHook &method) { method_ = &method; }

    const FrozenParameters &frozen() const { return frozen_; }
    Status set_optional(OptionalParameters optional);
    /// Returns whether this peer's parameters can differ from the run's, so that vote_at_join() is needed.
    bool can_differ() const { return !frozen_.empty() || optional_.count != 0; }
    /// Records that the program has begun to train the frozen parameter at this place of the catalogue.
    Status want(std::size_t place);
    bool wants_thaw() const;
    /// Records that an average has left this peer out, so its steps on parameters that have not thawed are of no use either.
    void spoil_wanted();

    /// Returns a ThawVote for each entry of the catalogue. With `with_wanted`, the parameters that the program has begun to train
    /// count.
    std::vector<std::uint64_t> thaw_votes(ThawVote for_trained, bool with_wanted) const;
    /// Thaws the parameters for which these votes decide, with this peer's values. `added` gets their segments.
    Status thaw_here(std::span<const std::uint64_t> votes, std::vector<Segment> *added = nullptr);
    /// Thaws the parameters that any member trains. All members must call it, while no average is in flight and no program is
    /// late.
    Status thaw_together(std::vector<Segment> &added);

    /// All members must call it before a synchronization. `match` stays empty if this peer's parameters need no change.
    Status vote_at_join(Standing standing, std::optional<Match> &match);
    /// Gives a newcomer the parameters of the run.
    Status adopt(const Match &match);

    /// Adds the values of the wanted parameters to an exact checkpoint.
    Status keep_wanted(OwnState &own) const;
    Status resume_wanted(const OwnState &own);

private:
    Status grow(std::span<const std::uint64_t> votes, bool drops_optional, OuterState &before, Growth &growth);
    void unshare_thawed(std::span<const std::uint64_t> votes);
    Status add_up(const std::vector<float> &own, std::vector<float> &sum);
    Status average_in_place(float *values, std::size_t count, bool counts);

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Interrupts &interrupts_;
    Model &model_;
    RunMembership &run_;
    ModelDefinition &definition_;
    SharedTensors &tensors_;
    Checkpoints &checkpoints_;
    Reporter &reporter_;
    GrowthHook *method_ = nullptr;
    FrozenParameters frozen_;
    OptionalParameters optional_;
};

}  // namespace pccl::train
