// See progress_meter.h.
#include "train/run/progress_meter.h"

#include <algorithm>

namespace pccl::train {
namespace {

/// A window has one to two periods. A period is an eighth of the time since the first step, within these limits.
constexpr std::uint64_t kShortestPeriodUs = 20'000'000, kLongestPeriodUs = 600'000'000;

std::uint64_t moment_us(Clock::Time time) {
    return static_cast<std::uint64_t>(std::chrono::duration_cast<std::chrono::microseconds>(time.time_since_epoch()).count());
}

}  // namespace

void ProgressMeter::joined(Clock::Time now, const pcclTrainerStatus_t &status, std::size_t fragments) {
    const TrainingReport last = report_;
    *this = {};
    if (last.lineage == status.lineage) {
        report_ = last;
        report_.flaw = TrainingReport::Flaw::none;
        report_.void_averages = report_.flaw_at_us = 0;
    }
    report_.has_directory = last.has_directory;
    report_.uploaded = last.uploaded;
    report_.epoch_samples = last.epoch_samples;
    report_.order_seen = report_.order_saved = 0;  // another master has other numbers
    report_.phase = TrainingReport::Phase::training;
    report_.lineage = static_cast<std::uint32_t>(status.lineage);
    report_.fragments = static_cast<std::uint32_t>(fragments);
    report_.step_at_us = report_.outer_step_at_us = moment_us(now);
}

void ProgressMeter::step(Clock::Time now) {
    ++steps_;
    report_.longest_pause_us = std::max(report_.longest_pause_us, moment_us(now) - report_.step_at_us + 1);
}

void ProgressMeter::average(Clock::Time now, TrainingReport::Flaw flaw, bool has_missed) {
    using Flaw = TrainingReport::Flaw;
    ++averages_;
    if ((flaw != Flaw::none || has_missed) && averages_ >= next_counted_) {
        ++report_.rounds_left_out;
        next_counted_ = averages_ + report_.fragments;
    }
    if (flaw != Flaw::none) {
        if (report_.flaw == Flaw::none) flaw_recurs_ = averages_ + report_.fragments;
        if (averages_ >= flaw_recurs_ && report_.flaw_at_us == 0) report_.flaw_at_us = moment_us(now);
        flaw_ends_ = averages_ + report_.fragments;
        report_.flaw = flaw;
    } else if (averages_ >= flaw_ends_) {
        report_.flaw = Flaw::none;
        report_.flaw_at_us = 0;
    }
}

void ProgressMeter::checkpoint(Clock::Time now, TrainingReport::Checkpoint kind, std::uint64_t inner_steps) {
    report_.checkpoint = kind;
    report_.checkpoint_step = inner_steps;
    report_.checkpoint_at_us = moment_us(now);
}

void ProgressMeter::saved(Clock::Time now, std::uint64_t inner_steps, const std::string &failure) {
    if (failure.empty()) checkpoint(now, TrainingReport::Checkpoint::saved, inner_steps);
    report_.save_failure = failure;
    if (inner_steps >= order_step_) report_.order_saved = report_.order_seen;
}

void ProgressMeter::update(Clock::Time now, const pcclTrainerStatus_t &status, std::uint64_t total_steps, bool by_program) {
    if (status.outer_steps != report_.outer_steps) {
        report_.outer_step_at_us = moment_us(now);
        report_.void_averages = 0;
    }
    if (by_program) report_.step_at_us = moment_us(now);
    report_.outer_steps = status.outer_steps;
    report_.inner_steps = status.inner_steps;
    report_.total_steps = total_steps;
    report_.cannot_help = status.cannot_help;
    if (steps_ != 0)
        move_window({moment_us(now), static_cast<std::uint64_t>(status.blocked_s * 1e6), steps_, status.inner_steps,
                     status.outer_steps, status.tx_bytes + report_.uploaded});
}

/// The first window begins after the first step, which can include the compilation of the model.
void ProgressMeter::move_window(const Sums &sums) {
    if (begin_.own_steps == 0 || sums.inner_steps < next_begin_.inner_steps || sums.outer_steps < next_begin_.outer_steps) {
        begin_ = next_begin_ = sums;
        first_step_at_us_ = sums.time_us;
        return;
    }
    if (averages_ != 0 && averages_ == averages_in_window_) return;
    averages_in_window_ = averages_;
    if (sums.time_us - next_begin_.time_us >=
            std::clamp((sums.time_us - first_step_at_us_) / 8, kShortestPeriodUs, kLongestPeriodUs) &&
        averages_ != 0) {
        begin_ = next_begin_;
        next_begin_ = sums;
    }
    report_.window = {sums.time_us - begin_.time_us,         sums.waited_us - begin_.waited_us,
                      sums.own_steps - begin_.own_steps,     sums.inner_steps - begin_.inner_steps,
                      sums.outer_steps - begin_.outer_steps, sums.sent_bytes - begin_.sent_bytes};
}

}  // namespace pccl::train
