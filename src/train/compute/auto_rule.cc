// See train/compute/auto_rule.h. Times are inner steps. bench/population/auto.py has the same rule for simulated runs.
#include "train/compute/auto_rule.h"

#include <algorithm>
#include <cmath>

#include "op/streams.h"

namespace pccl::train {
namespace {

constexpr double kYouth = 680.0;        // a model's first moves say little about its later ones
constexpr double kSparseYouth = 450.0;  // its momentum also makes up for the values that are not sent
constexpr double kMemory = 280.0;       // of the momentum, at the end of the youth
constexpr double kTrustPerStep = 0.02;  // times the cosine
constexpr double kLastPart = 0.2;       // of a run of known length, in which the push fades
constexpr double kMostGrowth = 1.1;     // of the momentum with the contributions, in a round
constexpr double kMostSpeed = 11.0;     // that the momentum adds, in plain averages
constexpr double kUsualNoise = 0.4;     // for gossip, which has no average to measure
constexpr float kOwnShare = 0.7F;
constexpr std::uint32_t kMostHalvings = 2, kShortestAdaptedRound = 8;
constexpr double kShortestAverageS = 0.01;  // shorter times are noise, and would make quick runs differ from each other

/// a / b, at most `most`; 1 if it is not known.
double ratio(double a, double b, double most) {
    return a > 0.0 && b > 0.0 && std::isfinite(a) && std::isfinite(b) ? std::min(a / b, most) : 1.0;
}

double within_one(double value) { return std::clamp(value, 0.0, 1.0); }

/// Rounds to a 1024th, so that the last bits of a sum, which differ with `sharded`, rarely change a step.
float coarse(double value) { return static_cast<float>(std::round(1024.0 * value) / 1024.0); }

double memory_of(double step, double round, double youth) {
    const double age = std::min(1.0, step / youth);
    return std::max(kMemory * youth / kYouth * age * age * age, std::min(9.0 * round, (step - youth) / 4.0));
}

/// The cosine that noise alone gives short rounds, because an inner optimizer repeats it for `inner` steps. `noise` is its
/// share of the average's square.
double cosine_of_noise(double noise, double round, double memory, double inner) {
    return 1.1 * within_one(noise) * within_one(1.0 - round / (2.5 * inner)) * std::sqrt(inner / (inner + memory));
}

/// The cosine sees the noise that a push adds, and not the progress that remains after the push has faded at the run's end.
/// Short rounds would therefore lose their momentum in a long run.
double credit_of_long_run(double step, double trust) { return 0.1 * (1.0 - trust) * within_one((step - 1000.0) / 500.0); }

/// An inner optimizer with momentum answers a push late, and an overlap adds to that lag.
double stable_push(double round, double overlap, double inner, double boldness = 2.1) {
    return std::min(0.9, boldness * round / (round + 3.5 * inner + 2.8 * overlap));
}

double noise_of(const AverageMeasures &measures) {
    return (ratio(measures.peer_square, measures.average_square, measures.peers) - 1.0) / (measures.peers - 1.0);
}

/// More peers average more noise away.
double strength_of(double others) { return std::min({1.0, others, std::sqrt(std::sqrt(others / 3.0))}); }

/// The momentum fades with this size, which must therefore follow the learning rate and not the length of a round. A norm grows
/// with the steps or with their root; changes within that doubt are ignored.
double size_of(const AverageMeasures &measures, const RoundTimes &times, double last) {
    constexpr double kSteps = 4096.0;  // more than a round has, so the plain size in a checkpoint of 2.4.0 shrinks no momentum
    constexpr double kDoubt = 1.25;
    const double size = std::sqrt(measures.peer_square);
    if (!std::isfinite(size)) return 0.0;
    if (!times.has_epochs) return size;
    const double root = std::sqrt(kSteps / std::max(1.0, measures.mean_steps)), even = size * root * std::sqrt(root);
    return last > 0.0 ? std::clamp(last, even / kDoubt, even * kDoubt) : even;
}

/// The share of a round that the average has.
double part_of(const AverageMeasures &measures, const RoundTimes &times) {
    return times.has_epochs ? ratio(static_cast<double>(measures.steps), times.round, 1.0) : 1.0;
}

/// The share of the momentum that lasts beyond this average.
double lasting_of(double memory, const AverageMeasures &measures, const RoundTimes &times) {
    return std::max(0.1, memory / (memory + part_of(measures, times) * times.round));
}

double growth_of(double size, std::size_t fragment, const AutoHistory &history) {
    return fragment == 0 ? ratio(size, history.size, kMostGrowth) : history.growth;
}

}  // namespace

AutoRule::AutoRule(const pcclTrainerConfig_t &config)
    : config_(config), method_(traits_of(config)),
      adapts_delay_(method_.is_automatic() && method_.is_delayed() && config.sync_every >= kShortestAdaptedRound &&
                    config.quorum == 0 && !config.weighted && config.communication_share == 0.0F && !config.island_consensus) {}

/// A sparse average is far shorter than the contributions.
double AutoRule::sparse_rate(const AverageMeasures &measures) const {
    const double sent = config_.sparse_keep / static_cast<double>(op::kSparseChunk);
    double unsent = 1.0;  // the chance that no peer sends an element; std::pow differs between libraries
    for (std::uint32_t i = 0; i < static_cast<std::uint32_t>(measures.peers); ++i)
        unsent *= 1.0 - sent;
    const double root = std::sqrt(sent / (1.0 - unsent));  // of the expected share of the peers that send an element, if one does
    const double wanted = std::max(1.0, 0.7 / std::sqrt(ratio(measures.average_square, measures.peer_square, 1.0)));
    return std::min(wanted, 1.35 * (config_.sparse_mean == pcclMeanOfSenders ? root : 1.0 / root));
}

bool AutoRule::are_alike(const AverageMeasures &measures) const {
    return !method_.is_sparse() && measures.peers >= 1.5 && measures.average_square > 0.9999 * measures.peer_square;
}

RoundTimes AutoRule::times_of(const Counters &counters, const AverageMeasures &measures) const {
    const bool has_own_length = config_.communication_share != 0.0F && counters.run.round_length != 0;
    const double planned = has_own_length ? counters.run.round_length : config_.sync_every;
    // The run's step counts a whole round even if the programs or the clock have ended it early.
    const double round =
        config_.weighted && measures.steps != 0 ? std::min(planned, static_cast<double>(measures.steps)) : planned;
    const double step = static_cast<double>(counters.inner_steps) * round / planned;
    const double end = static_cast<double>(measures.run_steps) * round / planned;
    double overlap = method_.is_overlapped() ? config_.overlap_steps : short_delay(counters);
    if (method_.is_delayed() && overlap == 0.0) overlap = round;
    return {step, end, round, overlap};
}

StepFactors AutoRule::factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures,
                              const RoundTimes &times) const {
    const AutoHistory history = counters.history.automatic();
    StepFactors out{.rate = 1.0F, .size = size_of(measures, times, history.size)};
    if (out.size == 0.0 || are_alike(measures)) return out;

    const auto [step, end, round, overlap, others_return, has_short_rounds, has_epochs] = times;
    const bool knows_end = end > 0.0 && step < end + round;
    const double youth = std::min(method_.is_sparse() ? kSparseYouth : kYouth, knows_end ? 0.7 * end : kYouth);
    const double memory = memory_of(step, round, youth), others = measures.peers - 1.0;
    const double lasting = lasting_of(memory, measures, times);
    if (!(others > 0.0)) {
        if (others_return) out.momentum = coarse(lasting);
        return out;
    }
    double noise = noise_of(measures);
    if (method_.is_gossip()) noise = kUsualNoise;
    if (method_.is_sparse()) noise = 0.0;  // successive averages have other elements
    const double inner = std::max(10.0, static_cast<double>(measures.inner_memory));
    const double credit = has_short_rounds && knows_end ? credit_of_long_run(step, history.trust) : 0.0;
    const double cosine = coarse(measures.cosine - cosine_of_noise(noise, round, memory, inner) + credit);

    const double change = std::min({0.25, round / (0.6 * youth), kTrustPerStep * std::min(round, 50.0) * cosine});
    out.trust_change = static_cast<float>(change / fragments_of(config_));
    double speed = within_one(within_one(history.trust + change) * (1.0 + cosine));
    speed *= strength_of(others);
    if (knows_end) speed *= within_one((end - step) / (kLastPart * end));
    if (measures.ends_run) speed = 0.0;

    const double growth = growth_of(out.size, fragment, history);
    out.momentum = coarse(std::min(1.0, lasting * growth));
    out.push = coarse(
        speed * std::min({lasting, kMostSpeed * (1.0 - lasting), part_of(measures, times) * stable_push(round, overlap, inner)}) *
        std::min(1.0, growth));
    if (method_.is_sparse()) out.rate = coarse(sparse_rate(measures));
    return out;
}

/// The short inner momentum answers a push soon, so the push begins early. The cosine sees the noise of a push before its use,
/// so the push has credit for the power that the learning rate does not use. A large factor shows that the model bears more.
StepFactors AutoRule::scaled_factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures,
                                     const RoundTimes &times, const RateScale &scale, std::uint64_t &rate_change) const {
    const AutoHistory history = counters.history.automatic();
    StepFactors out{.rate = 1.0F, .size = size_of(measures, times, history.size)};
    if (out.size == 0.0) return out;
    const double round = times.round, part = part_of(measures, times), others = measures.peers - 1.0;
    const double memory =
        std::max(std::min(std::max(times.step / 8.0, memory_of(times.step, round, kYouth)), std::max(kMemory, 9.0 * round)),
                 std::min(times.step / 3.0, std::min(scale.factor() - 1.0, 3.0) * round));
    const double lasting = lasting_of(memory, measures, times);
    const double growth = growth_of(out.size, fragment, history);
    out.momentum = coarse(std::min(1.0, lasting * growth));
    if (!(others > 0.0)) return out;

    const double usual = scale.momentum_exponent() > 1 ? 5.0 : 10.0, noise = coarse(within_one(noise_of(measures)));
    const double inner = measures.inner_memory != 0 ? std::max(3.0, static_cast<double>(measures.inner_memory)) : usual;
    const double cosine = coarse(measures.cosine - cosine_of_noise(noise, round, memory, inner));
    const double reach = coarse(ratio(measures.peer_square, measures.parameter_square, 1.0));
    // While the momentum has only zeros, the agreement of the members stands in for that of the rounds.
    const bool has_momentum = measures.cosine != 0.0;
    if (part > 0.5 || times.step < round) {
        rate_change = scale.change_for({.cosine = has_momentum ? cosine : within_one(1.0 - 6.0 * noise),
                                        .noise = noise,
                                        .reach = reach,
                                        .growth = ratio(std::sqrt(measures.peer_square), measures.last_norm, HUGE_VAL),
                                        .round = round,
                                        .step = times.step,
                                        .end = times.end});
    }
    if (!has_momentum) return out;
    // A program whose own rate rewrites much of the weights in a round has no room for more speed.
    const double credit = 0.25 * scale.unused_power() * (1.0 - history.trust) - 6.0 * reach / (scale.factor() * scale.factor());
    const double change = part * std::min(0.05 * std::min(others, 3.0) * scale.factor(), 0.5 * (cosine + credit));
    out.trust_change = static_cast<float>(change / fragments_of(config_));
    if (measures.ends_run || are_alike(measures)) return out;
    const double speed = within_one(within_one(history.trust + change) * (1.0 + cosine)) * strength_of(others) *
                         within_one((times.end - times.step) / (kLastPart * times.end)) * std::min(1.0, growth);
    const double most_speed = std::min(kMostSpeed, std::max(2.0 * others, times.step / 80.0));
    const double boldness = inner <= 7.0 ? 3.0 : 1.5;  // a long inner momentum and the factor leave less room
    out.push = coarse(
        speed * std::min({lasting, most_speed * (1.0 - lasting), part * stable_push(round, times.overlap, inner, boldness)}));
    return out;
}

float AutoRule::stretched(double stretch, const AverageMeasures &measures) {
    return coarse(std::max(1.0, ratio(measures.largest_norm, std::sqrt(measures.average_square), stretch)));
}

void AutoRule::applied(Counters &counters, std::size_t fragment, const StepFactors &factors) {
    AutoHistory history = counters.history.automatic();
    history.trust = within_one(history.trust + factors.trust_change);
    if (fragment == 0) {
        history.growth = ratio(factors.size, history.size, kMostGrowth);
        history.size = factors.size;
    }
    counters.history = RuleHistory(history);
}

/// A delay is shortened only with more room than it needs to stay, so that it rarely changes.
void AutoRule::adapt_delay(Counters &counters, double average_s, double step_s) const {
    if (!adapts_delay_ || !(average_s > 0.0) || !(step_s > 0.0)) return;
    AutoHistory history = counters.history.automatic();
    const auto hides = [&](std::uint32_t halvings) {
        const double room = halvings > history.delay_halvings ? 2.0 : 1.25;
        return room * std::max(average_s, kShortestAverageS) <= step_s * (config_.sync_every >> halvings);
    };
    std::uint32_t halvings = kMostHalvings;
    while (halvings != 0 && !hides(halvings))
        --halvings;
    history.delay_halvings = halvings;
    counters.history = RuleHistory(history);
}

std::uint32_t AutoRule::short_delay(const Counters &counters) const {
    const std::uint32_t halvings = adapts_delay_ ? counters.history.automatic().delay_halvings : 0;
    return halvings == 0 ? 0 : config_.sync_every >> halvings;
}

float AutoRule::own_share(const Counters &counters, std::uint32_t peers) const {
    return peers <= 1 || short_delay(counters) != 0 ? 1.0F : kOwnShare;
}

}  // namespace pccl::train
