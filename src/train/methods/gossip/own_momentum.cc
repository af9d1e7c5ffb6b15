// See train/methods/gossip/own_momentum.h.
#include "train/methods/gossip/own_momentum.h"

#include <algorithm>
#include <cmath>

#include "base/units.h"
#include "train/compute/angle.h"
#include "train/compute/auto_rule.h"
#include "train/methods/gossip/blocks.h"
#include "train/simd/vector.h"

namespace pccl::train {

void OwnMomentum::note_norm(double norm) {
    if (norm > 0.0) norms_.received = {norm, norms_.received[0], norms_.received[1]};
}

/// There is no vote: a peer compares its steps with those of its neighbours' last messages, and with its own earlier ones. A rise
/// of all learning rates therefore costs one round at most.
float OwnMomentum::clipping_of(Movement moved) {
    norms_.sent = moved.norm();
    const double usual = std::ranges::max(norms_.received);
    const bool is_alone = collectives_.world() <= 1;
    if (!is_alone && usual == 0.0) return 1.0F;
    const bool is_unlike_before = norms_.own.clipped != 0 || norms_.own.last.is_far_below(moved);
    if (is_alone || !is_unlike_before || moved.norm() <= kOutlierFactor * usual) {
        norms_.own.add(moved);
        norms_.own.clipped = 0;
        return 1.0F;
    }
    ++reporter_.status().outlier_rounds;
    reporter_.status().outlier_peer = collectives_.self();
    reporter_.status().events |= PCCL_TRAINER_OUTLIER;
    reporter_.warn("outlier", 0,
                   "the steps of this peer are clipped: they are " + short_number(moved.norm() / usual) +
                       " times as large as usual. Check its learning rate, data and hardware");
    return scale_to(moved, norms_.own.allow(moved, usual, collectives_.world() > 2));
}

Status OwnMomentum::capture(ParameterAccess &access, bool ends) {
    OuterState &state = model_.state();
    std::array<float, kScratch> change{};
    const auto for_each_change = [&](auto use) {
        visit_blocks(access, model_.layout().fragments.front(), [&](const Range &range) {
            difference(range.parameter.type, state.parameters + range.flat, range.elements, change.data(), range.count);
            use(range, state.parameters + range.flat, state.momentum + range.flat);
            return true;
        });
        return access.status();
    };
    Angle angle;
    PCCL_TRY(
        for_each_change([&](const Range &range, float *, float *momentum) { angle.add(change.data(), momentum, range.count); }));
    const double norm = std::sqrt(angle.sums[Angle::kFirstSquare]);
    const float scale = clipping_of({norm, 1});
    const bool is_small = norm < kSmallMagnitude;
    const bool steps = !ends && is_small && collectives_.world() > 1;
    const AverageMeasures measures{.peers = static_cast<double>(collectives_.world()),
                                   .peer_square = scale * norm * scale * norm,
                                   .cosine = angle.cosine(),
                                   .run_steps = program_.run_steps};
    const StepFactors factors = AutoRule(config_).factors(state.counters, 0, measures);
    if (steps) AutoRule::applied(state.counters, 0, factors);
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
