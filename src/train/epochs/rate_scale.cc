// See train/epochs/rate_scale.h. bench/population/scaled.py has the same rule for simulated runs.
#include "train/epochs/rate_scale.h"

#include <algorithm>
#include <cmath>

namespace pccl::train {
namespace {

constexpr double kFadingPart = 0.2;      // of the run; the last steps then have less noise than one machine's
constexpr double kYoungPart = 0.6;       // of the run; the noise of a divided step harms a young model most
constexpr double kLeastPace = 1.0 / 64;  // of a sync
constexpr double kMostExponent = 4.0;    // a still shorter momentum no longer steadies the inner steps
constexpr double kMostStretch = 1.9;     // from 2, a step overshoots by as much as it gains

double unfaded(double done) { return std::clamp((1.0 - done) / kFadingPart, 0.0, 1.0); }
double from_fixed(std::uint64_t value) { return static_cast<double>(value) / RateScale::kOne; }
std::uint64_t to_fixed(double value) { return static_cast<std::uint64_t>(std::round(value * RateScale::kOne)); }

/// The cosine above which the factor grows.
double bar_for(const RateScale::Evidence &evidence, double done) {
    const double length = std::min(0.5, 0.1 * std::sqrt(evidence.round));  // noise hides the direction of a short round
    const double youth = std::max(0.3, 1.6 - 2.2 * done);                  // a young model's averages agree at any rate
    const double discord = std::min(1.0, 0.3 + 5.0 * evidence.noise);      // members that nearly agree are far from their limit
    return length * youth * discord + 4.0 * evidence.reach;  // a round that rewrites the weights can destroy the model
}

}  // namespace

double RateScale::most_factor() const { return std::max(1.0, power / divisor); }

/// The smaller batches have more noise, and an adaptive optimizer answers that with less progress in each step.
double RateScale::for_noise() const { return is_adaptive ? std::min(std::sqrt(std::sqrt(divisor)), kMostStretch) : 1.0; }

/// At the start, the inner steps are as much shorter as the averages are longer, so the run begins with the plain average's
/// length.
double RateScale::factor() const {
    const double raised = 1.0 + std::min(from_fixed(gain), (most_factor() - 1.0) * unfaded(done));
    return raised / (1.0 + (for_noise() - 1.0) * std::clamp(1.0 - done / kYoungPart, 0.0, 1.0));
}

double RateScale::stretch(double for_slow) const {
    return std::max(for_slow, std::min(for_slow * (1.0 + (for_noise() - 1.0) * unfaded(done)), kMostStretch));
}

std::uint32_t RateScale::momentum_exponent() const {
    return static_cast<std::uint32_t>(std::round(std::min(power, kMostExponent)));
}

double RateScale::unused_power() const { return std::min(1.0, (power / factor() - 1.0) / 3.0); }

/// After the warm-up, steps that grow far faster than the factor can show an instability or a restart of the schedule.
std::uint64_t RateScale::change_for(const Evidence &evidence) const {
    const double end = std::max({evidence.end, evidence.step, 1.0});
    const double pace = std::clamp(1.25 * std::sqrt(power) * evidence.round / end, kLeastPace, 0.5);
    if (evidence.growth > 2.0 + 8.0 * pace && evidence.step > 3.0 * evidence.round) return kHalving;
    return to_fixed(1.0 +
                    std::clamp((0.15 + 2.0 * pace) * (evidence.cosine - bar_for(evidence, evidence.step / end)), -0.5, pace));
}

/// A gain above the power fades slowly, so it outlasts a member's validation, and a restart of the machines one after another.
void RateScale::follow(std::uint64_t change) {
    const double allowed = 1.0 + from_fixed(gain), tried = std::min(allowed, most_factor());
    double next = std::min(most_factor(), change == kNoEvidence ? tried : tried * from_fixed(change));
    if (change >= kOne) next = std::max(next, allowed * (1.0 - kLeastPace));
    gain = std::min(to_fixed(std::max(next, 1.0) - 1.0), kMostGain);
}

}  // namespace pccl::train
