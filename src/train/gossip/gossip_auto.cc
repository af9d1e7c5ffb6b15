// pcclOuterAuto in gossip: each peer makes the outer step with its own pseudo-gradient and momentum before it sends its model.
//
// The step is linear, so the mean of the models moves as it would with an average of all peers. Nothing more is sent, and no peer
// waits. Guarantee: the model stays finite.
#include <cmath>

#include <pccl/extend.h>

#include "base/units.h"
#include "kernel/hash.h"
#include "train/compute/angle.h"
#include "train/compute/auto_rule.h"
#include "train/gossip/gossip_trainer.h"
#include "train/simd/vector.h"

namespace pccl::train {

/// Peers with one model have one digest, although each has its own momentum and history.
std::uint64_t GossipTrainer::model_digest() const {
    if (!method_.is_automatic()) return state_.digest();
    Counters counters = state_.counters;
    counters.history = {};
    return digest_of(counters, kernel::chunk_checksums(state_.parameters, state_.size * sizeof(float)), {});
}

void GossipTrainer::note_norm(double norm) {
    if (norm > 0.0) norms_.received = {norm, norms_.received[0], norms_.received[1]};
}

/// There is no vote: a peer compares its steps with those of its neighbours' last messages, and with its own earlier ones. A rise
/// of all learning rates therefore costs one round at most.
float GossipTrainer::clipping_of(Movement moved) {
    norms_.sent = moved.norm();
    const double usual = std::ranges::max(norms_.received);
    const bool is_alone = collectives_->world() <= 1;
    if (!is_alone && usual == 0.0) return 1.0F;
    const bool is_unlike_before = norms_.own.clipped != 0 || norms_.own.last.is_far_below(moved);
    if (is_alone || !is_unlike_before || moved.norm() <= kOutlierFactor * usual) {
        norms_.own.add(moved);
        norms_.own.clipped = 0;
        return 1.0F;
    }
    ++status_.outlier_rounds;
    status_.outlier_peer = collectives_->self();
    status_.events |= PCCL_TRAINER_OUTLIER;
    warn("outlier", 0,
         "the steps of this peer are clipped: they are " + short_number(moved.norm() / usual) +
             " times as large as usual. Check its learning rate, data and hardware");
    return scale_to(moved, norms_.own.allow(moved, usual, collectives_->world() > 2));
}

Status GossipTrainer::capture_with_momentum(bool ends) {
    std::array<float, kScratch> change{};
    const auto for_each_change = [&](auto use) {
        visit_blocks([&](const Range &range) {
            difference(range.parameter.type, state_.parameters + range.flat, range.elements, change.data(), range.count);
            use(range, state_.parameters + range.flat, state_.momentum + range.flat);
            return true;
        });
        return access_.status();
    };
    Angle angle;
    PCCL_TRY(
        for_each_change([&](const Range &range, float *, float *momentum) { angle.add(change.data(), momentum, range.count); }));
    const double norm = std::sqrt(angle.sums[Angle::kFirstSquare]);
    const float scale = clipping_of({norm, 1});
    const bool is_small = norm < kSmallMagnitude;
    const bool steps = !ends && is_small && collectives_->world() > 1;
    const AverageMeasures measures{.peers = static_cast<double>(collectives_->world()),
                                   .peer_square = scale * norm * scale * norm,
                                   .cosine = angle.cosine(),
                                   .run_steps = run_steps_};
    const StepFactors factors = AutoRule(config_).factors(state_.counters, 0, measures);
    if (steps) AutoRule::applied(state_.counters, 0, factors);
    if (scale != 1.0F && !is_small) return {};
    return for_each_change([&](const Range &range, float *model, float *momentum) {
        if (scale != 1.0F) multiply(change.data(), scale, range.count);
        if (steps)
            nesterov(model, momentum, change.data(), factors.rate, factors.momentum, factors.push, range.count);
        else if (scale != 1.0F)
            sgd(model, change.data(), 1.0F, range.count);
        else
            train::load(range.parameter.type, range.elements, model, range.count);
    });
}

}  // namespace pccl::train
