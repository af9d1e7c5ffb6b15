// The buffers of an OuterTrainer when parameters thaw (trainer_thaw.cc). No average is in flight then, but one can be held.
#include "train/outer/outer_trainer.h"

namespace pccl::train {

Status OuterTrainer::thaw_parameters() {
    thawing_ = Thawing::never;
    std::vector<Segment> added;
    const Status outcome = thaw_together(added);
    begin_at_outer_values(added);
    return outcome ? arithmetic_->wait() : outcome;
}

Status OuterTrainer::regrow(const std::function<Status(OuterState &, Growth &)> &grow) {
    PCCL_ASSERT(flights_.empty());
    const StateSource::Pause pause(source_.get());
    const bool holds_average = state_.counters.run.held == Held::average;
    if (holds_average) averages_.front().expand();
    OuterState before;
    Growth growth;
    PCCL_TRY(grow(before, growth));
    for (const auto buffer :
         {&OuterState::momentum, &OuterState::residual, &OuterState::start, &OuterState::overlay_momentum, &OuterState::base})
        carry_over(growth, before.*buffer, state_.*buffer);
    if (delayed()) carry_over(growth, before.pseudo_gradient, state_.pseudo_gradient);  // its launch can follow
    if (holds_average) carry_over(growth, before.average, state_.average);
    for (const Fragment &fragment : layout_.fragments) {
        if (state_.average) averages_[index_of(fragment)].reset(state_.average + state_.place_of(fragment), fragment.count);
    }
    begin_at_outer_values(growth.added);
    std::ranges::fill(norms_, NormHistory{});
    health_.parameters_renewed();
    if (sharded_) sharded_->regrow(growth, state_.parameters);
    if (source_) source_->replace(pieces());
    if (follower_) make_follower();
    return arithmetic_->wait();
}

/// The average of a sharded step holds the parameters after that step.
void OuterTrainer::begin_at_outer_values(std::span<const Segment> added) {
    float *const held = sharded_ && state_.counters.run.held == Held::average ? state_.average : nullptr;
    for (float *const buffer : {state_.start, state_.base, held}) {
        for (const Segment &segment : added) {
            if (buffer) arithmetic_->copy(state_.parameters + segment.flat, buffer + segment.flat, segment.count);
        }
    }
}

}  // namespace pccl::train
