// How an AdaptiveMethod lets its program train during the arithmetic of a sync (overlapped_sync.h).
//
// With a stream, a step only queues its passes on the GPU. The program is then ahead of its GPU, so the planner gets the GPU's
// times. A step that needs more than those passes is not queued: its program waits for the GPU before the call, so that syncs can
// be made in the background meanwhile.
#include "train/methods/adaptive/adaptive_method.h"

namespace pccl::train {

Queueing AdaptiveMethod::queue_on(void *stream, std::optional<std::span<std::byte>> buffer) {
    Staging &staging = overlap_->staging();
    arithmetic().queue_on(nullptr);
    if (buffer) staging.lend(*buffer);
    if (stream == nullptr) return {};
    if (!overlap_->is_active()) staging.reserve(model_.layout());
    const bool is_slow = pace_.step_s() > 1.5 * schedule_.plan().step_s + kJitterS;
    const bool needs_whole_merge = !overlap_->is_active() && (schedule_.stage() != Stage::idle || schedule_.is_behind());
    const bool queues =
        !is_slow && program_.steps_made >= queues_from_ && !needs_whole_merge && staging.holds_all(model_.layout());
    if (queues) arithmetic().queue_on(stream);
    return {queues, staging.wanted_bytes(model_.layout())};
}

void AdaptiveMethod::begin_queued_step() {
    const double steps = pace_.queued_step_begins(device_pace_->step_s.exchange(0.0), device_pace_->cost_s.exchange(0.0));
    overlap_->staging().call_after(arithmetic().queued_on(), [pace = device_pace_, steps] {
        pace->began_at = std::chrono::steady_clock::now();
        if (steps > 0.0 && pace->ended_at != Clock::Time()) pace->step_s = seconds_of(pace->began_at - pace->ended_at) / steps;
    });
}

/// Without `blocked_s`, the time of this step is no usual cost.
void AdaptiveMethod::end_queued_step(std::optional<double> blocked_s) {
    pace_.queued_step_ends(now());
    overlap_->staging().call_after(arithmetic().queued_on(), [pace = device_pace_, blocked_s] {
        pace->ended_at = std::chrono::steady_clock::now();
        if (blocked_s && pace->began_at != Clock::Time())
            pace->cost_s = pace->cost_s.exchange(0.0) + std::max(0.0, seconds_of(pace->ended_at - pace->began_at) - *blocked_s);
    });
}

/// The counters and the schedule follow an outer step that the averager's thread has made. The events wait for the next step.
void AdaptiveMethod::settle_state() {
    if (!overlap_ || !overlap_->hold() || schedule_.is_in_call()) return;
    rounds_.sync().await_earliest();
    const std::uint32_t events = std::exchange(reporter_.status().events, 0U);
    static_cast<void>(run(adaptive::Tick{.may_apply = true}));  // `last_.applied` keeps a failure
    reporter_.add_missed_events(std::exchange(reporter_.status().events, events));
}

void AdaptiveMethod::settle_base() {
    settle_state();
    overlap_->await_contribution();
    overlap_->drop_correction();
}

/// A closed trainer keeps its state for a last save.
void AdaptiveMethod::stop() {
    if (rounds_.attendance()) rounds_.attendance()->end();
    settle_state();
    rounds_.stop();
    if (overlap_) static_cast<void>(overlap_->end());
}

}  // namespace pccl::train
