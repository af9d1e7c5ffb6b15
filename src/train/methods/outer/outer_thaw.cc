// The buffers of OuterRounds when parameters thaw (train/core/thawer.h). No average is in flight then, but one can be held.
#include "train/methods/outer/outer_rounds.h"

namespace pccl::train {

Status OuterRounds::thaw_parameters() {
    thawing_ = Thawing::never;
    std::vector<Segment> added;
    const Status outcome = thawer_.thaw_together(added);
    begin_at_outer_values(added);
    return outcome ? model_.arithmetic().wait() : outcome;
}

Status OuterRounds::regrow(const GrowthHook::Grow &grow) {
    PCCL_ASSERT(!sync_->has_pending());
    const StateSource::Pause pause(sync_->source());
    const bool holds_average = state_.counters.run.held == Held::average;
    if (holds_average) sync_->averages().front().expand();
    OuterState before;
    Growth growth;
    PCCL_TRY(grow(before, growth));
    for (const auto buffer :
         {&OuterState::momentum, &OuterState::residual, &OuterState::start, &OuterState::overlay_momentum, &OuterState::base})
        model_.carry_over(growth, before.*buffer, state_.*buffer);
    if (traits_.is_delayed()) model_.carry_over(growth, before.pseudo_gradient, state_.pseudo_gradient);  // its launch can follow
    if (holds_average) model_.carry_over(growth, before.average, state_.average);
    begin_at_outer_values(growth.added);
    health_.parameters_renewed();
    sync_->regrow(growth);
    if (sync_->source()) sync_->source()->replace(pieces());
    if (follower_) make_follower();
    return model_.arithmetic().wait();
}

/// The average of a sharded step holds the parameters after that step.
void OuterRounds::begin_at_outer_values(std::span<const Segment> added) {
    float *const held = config_.sharded && state_.counters.run.held == Held::average ? state_.average : nullptr;
    for (float *const buffer : {state_.start, state_.base, held}) {
        for (const Segment &segment : added) {
            if (buffer) model_.arithmetic().copy(state_.parameters + segment.flat, buffer + segment.flat, segment.count);
        }
    }
}

}  // namespace pccl::train
