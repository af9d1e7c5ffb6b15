// See train/schedule/planner.h.
#include "train/schedule/planner.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "base/units.h"

namespace pccl::train {
namespace {

constexpr double kLongestInterval = 1U << 20U;
constexpr double kUsualRun = 20'000.0;    // for a run whose length is not known
constexpr double kMostBlocked = 0.035;    // of a program's time
constexpr double kFetchGapS = 0.25;       // in which a newcomer sees an average, and fetches it
constexpr double kLeastLinkS = 0.15;      // of an average; a busy processor can explain less
constexpr double kTolerated = 1.05;       // slowdown by a member
constexpr double kShorter = 0.6;          // time of an average with 2 bits, over that with 4
constexpr double kLeastForTwoBits = 3.5;  // steps of an average; a shorter one is mostly delay, which fewer bits do not save
constexpr std::size_t kLeastQuantized = 1024;
constexpr std::size_t kMostWithEightBits = 1U << 22U;  // more would take much memory in flight

double real(std::uint64_t count) { return static_cast<double>(count); }

double length_of(const Plan &plan) {
    return plan.run_steps != 0 ? real(std::max(plan.run_steps, plan.step)) : std::max(kUsualRun, 4.0 * real(plan.step));
}

double steps_in(const Plan &plan, double seconds) {
    return plan.step_s > 0.0 ? std::min(seconds / plan.step_s, kLongestInterval) : 0.0;
}

/// The programs end their steps at different moments, so an average begins about half a step late.
double steps_for(double average) { return std::ceil(average + 0.5); }

/// An estimate of how many times sooner than its fastest member a fleet reaches a model. The last round is not hidden.
double speedup_of(double machines, double average, double length) {
    const double least_time = 0.1 + 0.9 / std::max(machines, 1.0), staleness = 55.0 * average / length;
    return 1.0 / ((least_time + staleness) / (1.0 + staleness) + (kSyncsPerRound + 1) * average / length);
}

/// A run loses about 32 syncs' worth of its steps to stale parameters, and `cost` in each sync. This minimizes their sum.
double balanced_interval(const Plan &plan) {
    const double length = length_of(plan);
    return std::round(std::max(std::min(std::sqrt(plan.cost * length / 32.0), 200.0 * plan.cost), std::min(length / 500.0, 3.0)));
}

/// Newcomers fetch between the averages. Longer rounds cost a lone member nothing, and several members a few percent.
double serving_interval(const Plan &plan) {
    const double served = real(plan.served_steps), length = length_of(plan);
    if (served == 0.0 || (plan.members > 1 && served > std::max(200.0, length / 3.0))) return 0.0;
    const double grown = std::min(served / 3.0, plan.members > 1 ? length / 1000.0 : std::max(25.0, length / 40.0));
    return std::ceil(std::max(grown, steps_in(plan, 3.0 * plan.average_s + kFetchGapS)));
}

void choose_interval(Plan &plan) {
    using Reason = Plan::Reason;
    const double early = 1.0 + std::floor(real(plan.step) / 8.0), balanced = balanced_interval(plan);
    const std::array needs{std::pair(std::max(1.0, std::min(early, balanced)), early < balanced ? Reason::start : Reason::length),
                           std::pair(std::ceil((plan.cost - steps_in(plan, kJitterS)) / kMostBlocked), Reason::arithmetic),
                           std::pair(std::ceil(steps_in(plan, plan.average_s)), Reason::links),
                           std::pair(serving_interval(plan), Reason::newcomer)};
    auto [steps, reason] = std::ranges::max(needs, {}, &std::pair<double, Reason>::first);
    // One wrong measurement, or steps that take no time, must not put off the next sync for long.
    steps = std::min({steps, kLongestInterval, 2.0 * real(plan.interval) + 2.0,
                      std::max(8.0, std::min(real(plan.step), length_of(plan) / 8.0))});
    plan.interval = static_cast<std::uint64_t>(steps);
    plan.reason = reason;
}

/// A longer overlap costs more than the rounding to 4 bits does. The rounding to 2 bits costs about a tenth.
/// The thresholds of the two directions are apart, so that noise does not change the bits back and forth.
void choose_bits(Plan &plan) {
    if (plan.members < 2 || plan.average_s == 0.0 || plan.syncs < plan.bits_since + kSyncsPerRound) return;
    const double average = steps_in(plan, plan.average_s), room = std::max(1.0, balanced_interval(plan) / 2.0);
    const auto gain = [&](double shorter, double longer) {
        return speedup_of(real(plan.members), shorter, length_of(plan)) / speedup_of(real(plan.members), longer, length_of(plan));
    };
    std::uint64_t bits = plan.bits;
    const bool two_bits_pay = average >= kShorter * kLeastForTwoBits && gain(average, average / kShorter) >= 1.06;
    if ((bits == 8 && average > room) || (bits == 2 && !two_bits_pay))
        bits = 4;
    else if (bits == 4 && 2.5 * average < room)
        bits = 8;
    else if (bits == 4 && plan.average_s >= kLeastLinkS && average > kLeastForTwoBits && gain(kShorter * average, average) > 1.08)
        bits = 2;
    if (std::exchange(plan.bits, bits) != bits) plan.bits_since = plan.syncs;
}

}  // namespace

double smoothed(double mean, double sample) {
    if (!(sample > 0.0)) return mean;
    if (mean == 0.0) return sample;
    return std::min(mean + (std::min(sample, 3.0 * mean) - mean) / 4.0, 2.0 * sample);
}

Plan Plan::after(const SyncMeasures &measures) const {
    Plan next = *this;
    const std::uint64_t taken = measures.step - std::min(step, measures.step);
    next.step = measures.step;
    next.run_steps = measures.run_steps;
    next.members = measures.members;
    next.step_s = smoothed(step_s, measures.step_s);
    next.average_s = smoothed(average_s, measures.average_s);
    next.cost = smoothed(cost, measures.cost);
    next.taken_steps = smoothed(taken_steps, real(taken));
    next.served_steps = measures.serves ? served_steps + std::max<std::uint64_t>(taken, 1) : 0;
    if (next.members != members) next.average_s = next.probed_s = 0.0;  // they describe other links

    const auto speedup = [&](double average) { return speedup_of(real(next.members), average, length_of(next)); };
    const bool is_costly = next.average_s >= kLeastLinkS && speedup(0.0) > kTolerated * speedup(steps_in(next, next.average_s));
    next.costly_steps = is_costly && !measures.serves ? costly_steps + taken : 0;
    next.probed_s = std::min(0.99 * next.probed_s, next.average_s);  // so a probe is repeated after 70 syncs
    choose_interval(next);
    choose_bits(next);
    next.next_sync_at = next.step + next.interval;
    return next;
}

double Plan::round() const { return kSyncsPerRound * std::max(taken_steps, 1.0); }

double Plan::overlap() const { return steps_for(steps_in(*this, average_s)); }

std::uint32_t Plan::bits_for(std::size_t elements) const {
    if (bits == 8 && elements > kMostWithEightBits) return 4;
    return elements < kLeastQuantized ? 32 : static_cast<std::uint32_t>(bits);
}

std::uint64_t Plan::most_steps_ahead() const { return std::max<std::uint64_t>(100, kSyncsPerRound * interval); }

/// A link that is slow for less than a hundredth of the run costs less than the loss of its machine.
bool Plan::needs_probe() const {
    return members >= 3 && real(costly_steps) >= length_of(*this) / 100.0 && average_s > 2.0 * probed_s;
}

bool Plan::is_better_without(const LinkMeasures &links) const {
    if (links.slow_members == 0 || 2 * links.slow_members >= members) return false;
    const double average = steps_in(*this, average_s), length = length_of(*this);
    return speedup_of(links.others_speed, average * links.others_s / links.slow_s, length) >
           kTolerated * speedup_of(links.others_speed + links.slow_speed, average, length);
}

bool Plan::differs_much(const Plan &logged) const {
    if (members < 2 || average_s == 0.0 || syncs < logged.syncs + std::uint64_t{3} * kSyncsPerRound) return false;
    const auto [shorter, longer] = std::minmax(interval, logged.interval);
    return logged.syncs == 0 || longer >= std::max(2 * shorter, shorter + 2) ||
           (bits != logged.bits && syncs >= 2 * logged.syncs);
}

std::string Plan::words(std::size_t elements) const {
    const auto whole = [](double steps) { return std::to_string(static_cast<std::uint64_t>(steps)); };
    std::string text = "AutoDiLoCo plans rounds of " + std::to_string(kSyncsPerRound * interval) + " steps, an overlap of " +
                       whole(overlap()) + " and " + std::to_string(bits_for(elements)) + " bits, because ";
    switch (reason) {
    case Reason::start: text += "the run has just begun"; break;
    case Reason::length:
        text += run_steps != 0 ? "they suit a run of " + std::to_string(run_steps) + " steps" : "they suit a long run";
        break;
    case Reason::arithmetic: text += "shorter rounds would block the programs"; break;
    case Reason::links: text += "the links allow no shorter rounds"; break;
    case Reason::newcomer: text += "a newcomer fetches the model between the averages"; break;
    }
    text += ". A step takes " + short_number(step_s) + " s. The averages of a round take " +
            short_number(kSyncsPerRound * average_s) + " s, and block a program for " +
            short_number(kSyncsPerRound * cost * step_s) + " s";
    if (speedup_of(real(members), steps_in(*this, average_s), length_of(*this)) < kTolerated)
        text += ". With these links and this length of the run, more machines cannot help";
    return text;
}

}  // namespace pccl::train
