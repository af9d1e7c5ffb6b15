// The values that the program's parameters get after an outer step: one function for each Merge of train/method.h.
//
// Nothing here changes the shared state, except through OuterTrainer::apply().
#include <algorithm>

#include <pccl/extend.h>

#include "train/outer/outer_trainer.h"

namespace pccl::train {

/// Sets the caller's parameters after the outer step of a fragment, for methods without a delay of a round.
void OuterTrainer::merge(const Fragment &fragment) {
    if (method_.merge == Merge::keep_unsent) return keep_unsent(fragment);
    const bool mixes = method_.merge == Merge::mix;
    const float own = mixes ? config_.mixing : 0.0F;
    if (mixes && not_finite_in(fragment) != kAllFinite) return heal(fragment);
    if (own == 0.0F) return publish(fragment);
    arithmetic_->mix(fragment, state_.parameters, own);
}

/// Applies an average, and leaves the inner steps since the contribution in the parameters. The pseudo-gradient's memory takes
/// the parameters as they were at the contribution.
Status OuterTrainer::carry(const Fragment &fragment, bool has_average) {
    float *const own = pseudo_gradient_of(fragment);
    arithmetic_->overlay(own, own, state_.parameters + fragment.first, own, 1.0F, 0.0F, fragment.count);
    if (has_average) PCCL_TRY(apply(fragment));
    if (is_absent())
        arithmetic_->copy(own, state_.base + fragment.first, fragment.count);
    else if (not_finite_in(fragment) != kAllFinite)
        heal(fragment);
    else if (health_.was_outlier())
        publish(fragment);
    else
        follow(fragment, own - fragment.first);  // the outer parameters precede this buffer in one block
    return {};
}

/// Applies a delayed average within the next round. The inner steps since the launch stay in the parameters.
Status OuterTrainer::replace_guess(const Fragment &fragment, bool has_average) {
    if (has_average) PCCL_TRY(apply(fragment));
    if (health_.was_outlier())
        publish(fragment);
    else
        follow(fragment, state_.start, state_.parameters);
    arithmetic_->copy(state_.parameters, state_.start, state_.size);
    return {};
}

/// The values that were not sent move from the residual to the parameters, so that the next inner steps continue from them.
void OuterTrainer::keep_unsent(const Fragment &fragment) {
    float *const unsent = state_.residual + fragment.first;
    arithmetic_->overlay(unsent, unsent, state_.parameters + fragment.first, unsent, AutoRule::kUnsentShare, 0.0F,
                         fragment.count);
    publish(fragment, state_.residual);
    arithmetic_->zero(unsent, fragment.count);
}

/// Sets the start of the next round: the outer parameters or, with Merge::overlay, the outer parameters moved by this peer's
/// guess of the step in flight.
void OuterTrainer::restart(const Fragment &fragment) {
    if (!state_.start) return publish(fragment);
    const auto peers = static_cast<float>(std::max<std::uint32_t>(membership_->world(), 1));
    const float momentum = state_.overlay_momentum ? config_.outer_momentum : 0.0F;
    const float rate = method_.is_automatic() ? auto_rule_.own_share(state_.counters, membership_->world())
                                              : config_.outer_learning_rate / peers;
    float *const own = pseudo_gradient_of(fragment);  // without momentum it is its own momentum, and does not change
    arithmetic_->overlay(state_.start + fragment.first, state_.overlay_momentum ? state_.overlay_momentum + fragment.first : own,
                         state_.parameters + fragment.first, own, rate, momentum, fragment.count);
    publish(fragment, state_.start);
}

/// Moves the program's parameters by the distance from `from` to the start point, so that its own steps stay in them. `from` is
/// element 0 of a flat buffer, whose fragment is overwritten.
void OuterTrainer::follow(const Fragment &fragment, float *from, const float *start) {
    if (!start) start = state_.start ? state_.start : state_.parameters;
    float *const own = from + fragment.first;
    const std::size_t first = arithmetic_->subtract(fragment, from, own);
    if (first != fragment.count) {
        health_.set_replaced(index_of(fragment), first);
        return arithmetic_->store(fragment, start);
    }
    arithmetic_->overlay(own, own, start + fragment.first, own, 1.0F, 0.0F, fragment.count);  // start - own
    arithmetic_->store(fragment, from);
}

/// Called when parameters of the fragment to merge are not finite. The next inner step would spread that to all fragments, so all
/// fragments take the outer parameters. The other fragments are in the middle of a round, which is lost.
void OuterTrainer::heal(const Fragment &merged) {
    warn("replaced", 0, "parameters of this peer are infinite or not a number. They are replaced by the outer parameters");
    for (const Fragment &other : layout_.fragments) {
        const std::size_t first = &other == &merged ? kAllFinite : not_finite_in(other);
        if (first == kAllFinite) continue;
        health_.set_replaced(index_of(other), first);
        publish(other);
    }
    publish(merged);
}

/// The first parameter that is not finite, as an element of the fragment.
std::size_t OuterTrainer::not_finite_in(const Fragment &fragment) const {
    const std::size_t first = arithmetic_->first_not_finite(fragment);
    return first == fragment.count ? kAllFinite : first;
}

}  // namespace pccl::train
