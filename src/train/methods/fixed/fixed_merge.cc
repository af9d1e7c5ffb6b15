// The values that the program's parameters get after an outer step: one function for each Merge of train/settings/method_table.h.
//
// Nothing here changes the shared state, except through OuterRounds::apply().
#include <algorithm>

#include <pccl/extend.h>

#include "train/methods/fixed/fixed_method.h"

namespace pccl::train {

/// Applies the earliest average in flight if it is not a whole round late. The parameters merge with an average that
/// contains the program's steps. They follow any other average, so that these steps stay in them.
Status FixedMethod::apply_and_merge() {
    const fixed::PendingAverage pending = schedule_.pending().front();
    const Fragment &fragment = model_.layout().fragments[pending.fragment];
    const auto remember = [&] {
        arithmetic().copy(state_.parameters + fragment.first, state_.base + fragment.first, fragment.count);
    };
    bool has_average = false;
    PCCL_TRY(collect_earliest(has_average));
    if (traits_.is_delayed()) return replace_guess(fragment, has_average);
    if (pending.contributed && traits_.merge == Merge::carry) return carry(fragment, has_average);
    if (!participation_.is_absent() && !pending.contributed) remember();
    const bool replaces = pending.contributed && traits_.merge == Merge::replace;
    const auto step = has_average ? rounds_.apply(pending.fragment, replaces) : FragmentSync::OuterStepResult{};
    PCCL_TRY(step);
    if (step->is_published) return {};
    if (!participation_.is_absent()) {
        pending.contributed ? merge(fragment) : follow(fragment, state_.base);
    } else if (pending.contributed) {
        remember();
        participation_.leave_unmerged(pending.fragment);
    }
    return {};
}

/// Sets the caller's parameters after the outer step of a fragment, for methods without a delay of a round.
void FixedMethod::merge(const Fragment &fragment) {
    if (traits_.merge == Merge::keep_unsent) return keep_unsent(fragment);
    const bool mixes = traits_.merge == Merge::mix;
    const float own = mixes ? config_.mixing : 0.0F;
    if (own == 0.0F) return mixes ? replace(fragment) : model_.publish(fragment);
    if (arithmetic().mix(fragment, state_.parameters, own) != fragment.count) heal(fragment);
}

/// Gives the program the outer parameters of a fragment, and those of the other fragments if its own are not finite.
void FixedMethod::replace(const Fragment &fragment) {
    rounds_.not_finite_in(fragment) == kAllFinite ? model_.publish(fragment) : heal(fragment);
}

/// Applies an average, and leaves the inner steps since the contribution in the parameters. The pseudo-gradient's memory takes
/// the parameters as they were at the contribution.
Status FixedMethod::carry(const Fragment &fragment, bool has_average) {
    float *const own = rounds_.sync().pseudo_gradient_of(fragment);
    arithmetic().overlay(own, own, state_.parameters + fragment.first, own, 1.0F, 0.0F, fragment.count);
    if (has_average) PCCL_TRY(rounds_.apply(model_.index_of(fragment)));
    float *const sent = own - fragment.first;  // the outer parameters precede this buffer in one block
    if (participation_.is_absent())
        arithmetic().copy(own, state_.base + fragment.first, fragment.count);
    else if (rounds_.health().was_outlier())
        replace(fragment);
    else if (arithmetic().follow(fragment, sent, state_.parameters) != fragment.count)
        heal(fragment);
    return {};
}

/// Applies a delayed average within the next round. The inner steps since the launch stay in the parameters.
Status FixedMethod::replace_guess(const Fragment &fragment, bool has_average) {
    if (has_average) PCCL_TRY(rounds_.apply(model_.index_of(fragment)));
    if (rounds_.health().was_outlier())
        model_.publish(fragment);
    else
        follow(fragment, state_.start, state_.parameters);
    arithmetic().copy(state_.parameters, state_.start, state_.size);
    return {};
}

/// The values that were not sent move from the residual to the parameters, so that the next inner steps continue from them.
void FixedMethod::keep_unsent(const Fragment &fragment) {
    float *const unsent = state_.residual + fragment.first;
    arithmetic().overlay(unsent, unsent, state_.parameters + fragment.first, unsent, AutoRule::kUnsentShare, 0.0F,
                         fragment.count);
    model_.publish(fragment, state_.residual);
    arithmetic().zero(unsent, fragment.count);
}

/// Sets the start of the next round: the outer parameters or, with Merge::overlay, the outer parameters moved by this peer's
/// guess of the step in flight.
void FixedMethod::restart(const Fragment &fragment) {
    if (!state_.start) return model_.publish(fragment);
    const auto peers = static_cast<float>(std::max<std::uint32_t>(run_.world(), 1));
    const float momentum = state_.overlay_momentum ? config_.outer_momentum : 0.0F;
    const float rate = traits_.is_automatic() ? rounds_.auto_rule().own_share(state_.counters, run_.world())
                                              : config_.outer_learning_rate / peers;
    float *const own =
        rounds_.sync().pseudo_gradient_of(fragment);  // without momentum it is its own momentum, and does not change
    arithmetic().overlay(state_.start + fragment.first, state_.overlay_momentum ? state_.overlay_momentum + fragment.first : own,
                         state_.parameters + fragment.first, own, rate, momentum, fragment.count);
    model_.publish(fragment, state_.start);
}

/// Moves the program's parameters by the distance from `from` to the start point, so that its own steps stay in them. `from` is
/// element 0 of a flat buffer, whose fragment can be overwritten.
void FixedMethod::follow(const Fragment &fragment, float *from, const float *start) {
    if (!start) start = state_.start ? state_.start : state_.parameters;
    const std::size_t first = arithmetic().follow(fragment, from, start);
    if (first == fragment.count) return;
    rounds_.health().set_replaced(model_.index_of(fragment), first);
    arithmetic().store(fragment, start);
}

/// Called when parameters of the fragment to merge are not finite. The next inner step would spread that to all fragments, so all
/// fragments take the outer parameters. The other fragments are in the middle of a round, which is lost.
void FixedMethod::heal(const Fragment &merged) {
    reporter_.warn("replaced", 0,
                   "parameters of this peer are infinite or not a number. They are replaced by the outer parameters");
    for (const Fragment &other : model_.layout().fragments) {
        const std::size_t first = &other == &merged ? kAllFinite : rounds_.not_finite_in(other);
        if (first == kAllFinite) continue;
        rounds_.health().set_replaced(model_.index_of(other), first);
        model_.publish(other);
    }
    model_.publish(merged);
}

/// The program is back.
Status FixedMethod::return_to_run() {
    PCCL_TRY(participation_.take_missed_outcome());
    for (const std::size_t index : participation_.take_unmerged()) {
        const Fragment &fragment = model_.layout().fragments[index];
        // A failed mix leaves undefined values, in which follow() might not find the flaw.
        if (rounds_.not_finite_in(fragment) == kAllFinite) arithmetic().mix(fragment, state_.base, config_.mixing);
    }
    for (const Fragment &fragment : model_.layout().fragments)
        follow(fragment, state_.base);
    return {};
}

}  // namespace pccl::train
