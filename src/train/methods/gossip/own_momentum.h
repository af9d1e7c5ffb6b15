// pcclOuterAuto in gossip: each peer makes the outer step with its own pseudo-gradient and momentum before it sends its model.
//
// The step is linear, so the mean of the models moves as it would with an average of all peers. Nothing more is sent, and no peer
// waits. Guarantee: the model stays finite.
#pragma once

#include <array>

#include "train/average/outliers.h"
#include "train/core/model.h"
#include "train/core/reporter.h"

namespace pccl::train {

class OwnMomentum {
public:
    /// The sizes of recent steps. Exact checkpoints contain these bytes.
    struct Norms {
        NormHistory own;
        /// The norm of this peer's last round, before any clipping.
        double sent = 0.0;
        /// The norms in the last messages, the newest first.
        std::array<double, 3> received{};
    };

    /// The references must outlive this object.
    OwnMomentum(const pcclTrainerConfig_t &config, Collectives &collectives, const ProgramFacts &program, Model &model,
                Reporter &reporter)
        : config_(config), collectives_(collectives), program_(program), model_(model), reporter_(reporter) {}

    /// Makes the outer step from the program's parameters. With `ends`, no inner step follows, so no momentum is added.
    Status capture(ParameterAccess &access, bool ends);
    /// Records the norm of a neighbour's steps.
    void note_norm(double norm);
    Norms &norms() { return norms_; }

private:
    float clipping_of(Movement moved);

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const ProgramFacts &program_;
    Model &model_;
    Reporter &reporter_;
    Norms norms_;
};

}  // namespace pccl::train
