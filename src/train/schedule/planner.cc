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
constexpr double kUsualRun = 20'000.0;  // for a run whose length is not known; a longer one tolerates no staler parameters
constexpr double kFetchGapS = 0.25;     // in which a newcomer sees an average, and fetches it
constexpr double kLeastLinkS = 0.15;    // of an average; a busy processor can explain less
constexpr double kTolerated = 1.05;     // slowdown by a member
constexpr double kNegligible = 0.01;    // of a run's time
constexpr double kMostStaleness = 2.8;  // times the run's time
constexpr double kMostStretch = 1.9;    // from 2 on, a direction that each member solves within a round would diverge
constexpr std::size_t kLeastQuantized = 1024;
constexpr std::size_t kMostWithEightBits = 1U << 16U;              // more would send many bytes for less than a percent
constexpr std::uint64_t kMostInCoarseRing = 8, kMostLinked = 256;  // members

double real(std::uint64_t count) { return static_cast<double>(count); }

double length_of(const Plan &plan) {
    return plan.run_steps != 0 ? real(std::max(plan.run_steps, plan.step)) : std::max(kUsualRun, 4.0 * real(plan.step));
}

double steps_in(const Plan &plan, double seconds) {
    return plan.step_s > 0.0 ? std::min(seconds / plan.step_s, kLongestInterval) : 0.0;
}

// ---- The interval

/// A run loses about 32 syncs' worth of its steps to stale parameters, and `cost` in each sync. This minimizes their sum.
double balanced_interval(const Plan &plan) {
    const double length = length_of(plan);
    return std::round(
        std::max({1.0, std::min(std::sqrt(plan.cost * length / 32.0), 200.0 * plan.cost), std::min(length / 500.0, 3.0)}));
}

/// The longest interval at which that sum is at most kNegligible larger. A lone member has no stale parameters, so only its cost
/// counts.
double thrifty_interval(const Plan &plan) {
    const double balanced = balanced_interval(plan), slope = 32.0 / std::min(length_of(plan), kUsualRun);
    if (plan.members < 2)
        return std::max(balanced, std::floor(std::max(0.0, plan.cost - steps_in(plan, kJitterS)) / kNegligible));
    if (plan.elements <= kMostWithEightBits) return balanced;
    const double loss = plan.cost / balanced + slope * balanced + kNegligible;
    return std::max(balanced,
                    std::floor((loss + std::sqrt(std::max(0.0, loss * loss - 4.0 * slope * plan.cost))) / (2.0 * slope)));
}

/// The bytes for each step. It keeps a reserve for the full sync at the end.
double allowance_of(const Plan &plan) {
    const double bytes = plan.most_bytes_per_s * plan.step_s;
    return std::max(bytes / 2.0, bytes - (kSyncsPerRound + 1) * plan.sent_bytes / length_of(plan));
}

/// An excess, as that of an evaluation, is made up for within about a round.
double budget_interval(const Plan &plan) {
    if (plan.members < 2 || !(allowance_of(plan) > 0.0)) return 0.0;
    return std::min(kLongestInterval, std::ceil((plan.sent_bytes + plan.excess_bytes / kSyncsPerRound) / allowance_of(plan)));
}

/// A link like the members' fetches the state in the time of at most 80 averages.
bool serves(const Plan &plan) {
    const double most =
        std::max({200.0, length_of(plan) / 3.0, 200.0 * steps_in(plan, std::max(plan.average_s, plan.follower_average_s))});
    return plan.members > 1 && plan.served_steps != 0 && real(plan.served_steps) <= most;
}

void choose_interval(Plan &plan) {
    using Reason = Plan::Reason;
    const double early = 1.0 + std::floor(real(plan.step) / 8.0), thrifty = thrifty_interval(plan);
    const double serving = serves(plan) ? std::ceil(std::min(real(plan.served_steps) / 3.0, length_of(plan) / 1000.0)) : 0.0;
    const std::array needs{std::pair(std::min(early, thrifty), early < thrifty ? Reason::start : Reason::length),
                           std::pair(std::ceil(steps_in(plan, plan.average_s + plan.arithmetic_s)), Reason::links),
                           std::pair(serving, Reason::newcomer)};
    auto [steps, reason] = std::ranges::max(needs, {}, &std::pair<double, Reason>::first);
    // One wrong measurement, or steps that take no time, must not put off the next sync for long.
    const double doubled = 2.0 * real(plan.interval) + 2.0, budget = std::min(budget_interval(plan), 4.0 * doubled);
    steps = std::min({steps, kLongestInterval, doubled, std::max(8.0, std::min(real(plan.step), length_of(plan) / 8.0))});
    plan.interval = plan.syncs < plan.whole_from ? 1 : static_cast<std::uint64_t>(std::max(steps, budget));
    plan.reason = budget > steps ? Reason::budget : serves(plan) ? Reason::newcomer : reason;
}

// ---- Estimates

/// The time until a fleet with this power reaches a model, as a share of its fastest member's time alone. The programs wait for
/// the averages of each full sync.
double time_of(const Plan &plan, double machines) {
    const double root = std::sqrt(std::max(machines, 1.0)), speedup = root * std::sqrt(root);
    const double average = steps_in(plan, plan.average_s), length = length_of(plan);
    const double overlap = average + steps_in(plan, plan.arithmetic_s);
    const double interval = std::max({balanced_interval(plan), overlap, budget_interval(plan)});
    const double staleness = (32.0 * interval + 23.0 * overlap) / std::min(length, kUsualRun);
    const double blocking = (kSyncsPerRound + 1) / length + plan.blocking_syncs / std::max(plan.counted_steps, 100.0);
    return (1.0 + std::min(speedup, kMostStaleness) * staleness) / (1.0 + staleness) * (1.0 + blocking * average) / speedup;
}

double time_of(const Plan &plan) { return time_of(plan, real(plan.members)); }

/// Only the time for the bytes changes.
Plan with_bits(Plan plan, std::uint64_t bits) {
    const double before = plan.bits_for(plan.elements, plan.members), delay_s = std::min(plan.delay_s, plan.average_s);
    plan.bits = bits;
    const double share = (plan.bits_for(plan.elements, plan.members) + 0.25) / (before + 0.25);  // with the scales
    plan.average_s = delay_s + share * (plan.average_s - delay_s);
    plan.sent_bytes *= share;
    return plan;
}

Plan with_average(Plan plan, double average_s) {
    plan.average_s = average_s;
    return plan;
}

/// With the better of 4 and 2 bits, if an average with 4 takes this time.
double best_time_of(const Plan &plan, double average_s, double machines) {
    const Plan fine = with_average(with_bits(plan, 4), average_s);
    return std::min(time_of(fine, machines), 1.08 * time_of(with_bits(fine, 2), machines));
}

/// That a member sends for an average with 4 bits.
double bytes_with_newcomer(const Plan &plan) { return 4.25 / 4.0 * real(plan.elements * plan.members) / real(plan.members + 1); }

/// A longer overlap costs more than the rounding to 4 bits does. The rounding to 2 bits costs about a tenth.
/// The thresholds of the two directions are apart, so that noise does not change the bits back and forth.
void choose_bits(Plan &plan) {
    if (plan.members < 2 || plan.average_s == 0.0 || plan.syncs < std::max(plan.bits_since + kSyncsPerRound, plan.whole_from))
        return;
    const double average = steps_in(plan, plan.average_s), room = std::max(1.0, balanced_interval(plan) / 2.0);
    const double gain = time_of(with_bits(plan, 4)) / time_of(with_bits(plan, 2)), budget = budget_interval(plan);
    std::uint64_t bits = plan.bits;
    if ((bits == 8 && std::max(average, budget / 2.0) > room) || (bits == 2 && gain < 1.05))
        bits = 4;
    else if (bits == 4 && 2.5 * average < room && plan.most_bytes_per_s == 0.0)
        bits = 8;
    else if (bits == 4 && (plan.average_s >= kLeastLinkS || budget > average) && gain > 1.08)
        bits = 2;
    if (bits == plan.bits) return;
    plan = with_bits(plan, bits);
    plan.bits_since = plan.syncs;
}

// ---- Following a sync

/// Slow members move less far in a round, so their share of the average would brake the others.
void choose_stretch(Plan &plan, const SyncMeasures &measures) {
    const std::uint64_t before = std::exchange(plan.round_steps.at(plan.syncs % kSyncsPerRound), plan.step);
    const double lead = std::min(measures.lead_steps, real(plan.step - std::min(before, plan.step)));
    const double wanted = measures.mean_steps > 0.0 ? lead / measures.mean_steps : 1.0;
    plan.stretch = std::clamp(wanted, 1.0, kMostStretch);
    const bool fastest_leads = 1.6 * measures.lead_steps >= measures.most_steps;
    if (wanted > 1.75 && fastest_leads && lead >= 4.0) plan.slow_weight = std::max(plan.slow_weight * 0.7, 1.0 / 256.0);
    if (wanted < 1.5 || !fastest_leads) plan.slow_weight = std::min(plan.slow_weight * 1.1, 1.0);
}

/// A lone member's momentum is only its last average, and that of a young run lasts for less than a round.
void choose_momentum(Plan &plan) {
    const bool is_awaited = plan.momentum == Plan::Momentum::dropped && plan.served_steps != 0;
    const bool is_young = real(plan.step) < std::min(200.0, length_of(plan) / 5.0);
    const bool is_alone = plan.members == 1 && plan.syncs >= plan.members_since + kSyncsPerRound;
    plan.momentum = is_young || is_alone || (is_awaited && serves(plan)) ? Plan::Momentum::dropped : Plan::Momentum::kept;
}

void count_costs(Plan &plan, const SyncMeasures &measures, std::uint64_t taken) {
    const double fading = 1.0 / (1.0 + real(taken) / 2000.0);
    plan.blocking_syncs = fading * plan.blocking_syncs + (measures.blocks ? 1.0 : 0.0);
    plan.counted_steps = fading * plan.counted_steps + real(taken);
    plan.most_bytes_per_s = measures.most_bytes_per_s;
    if (measures.sent_bytes != 0.0) plan.sent_bytes = measures.sent_bytes;
    const double excess = plan.excess_bytes + (plan.members > 1 ? plan.sent_bytes : 0.0) - real(taken) * allowance_of(plan);
    plan.excess_bytes = plan.most_bytes_per_s > 0.0 ? std::max(excess, -plan.sent_bytes) : 0.0;
    if (plan.average_s == 0.0 || measures.serves) return;
    const bool blocks_often = plan.blocking_syncs * steps_in(plan, plan.average_s) > 0.25 * std::max(plan.counted_steps, 100.0);
    const bool is_costly = plan.average_s >= kLeastLinkS / (blocks_often ? 2.0 : 1.0) &&
                           time_of(plan) > kTolerated * time_of(with_average(plan, 0.0));
    const auto blocked = static_cast<std::uint64_t>(measures.blocks ? steps_in(plan, plan.average_s) : 0.0);
    plan.costly_steps = is_costly ? plan.costly_steps + taken + blocked : 0;
}

std::string budget_text(const Plan &plan) {
    Plan free = with_bits(plan, 4);
    free.most_bytes_per_s = 0.0;
    const double longer = time_of(plan) / time_of(free) * (plan.bits == 2 ? 1.08 : 1.0) - 1.0;
    std::string text = "a peer may send " + bytes_text(3600.0 * plan.most_bytes_per_s) +
                       " an hour. That makes the way to the same loss about " + percent_text(std::max(longer, 0.0)) + " longer";
    if (plan.excess_bytes > 3.0 * kSyncsPerRound * plan.sent_bytes)
        text += ". Evaluations and ends of epochs have exceeded the limit by " + bytes_text(plan.excess_bytes) + "; make fewer";
    return text;
}

}  // namespace

double smoothed(double mean, double sample) {
    if (!(sample > 0.0)) return mean;
    if (mean == 0.0) return sample;
    return std::min(mean + (std::min(sample, 3.0 * mean) - mean) / 4.0, 2.0 * sample);
}

Plan Plan::after(const SyncMeasures &measures) const {
    constexpr std::uint64_t kSyncsInRing = 256;
    Plan next = *this;
    const std::uint64_t taken = measures.step - std::min(step, measures.step);
    next.step = measures.step;
    next.run_steps = measures.run_steps;
    next.members = measures.members;
    next.elements = measures.elements;
    next.step_s = smoothed(step_s, measures.step_s);
    // Two slow averages in a row are no stall, and a mean that follows slowly would need many more.
    next.average_s = std::max(smoothed(average_s, measures.average_s), 0.7 * std::min(last_average_s, measures.average_s));
    next.last_average_s = measures.average_s;
    next.arithmetic_s = smoothed(arithmetic_s, measures.arithmetic_s);
    next.cost = smoothed(cost, measures.cost);
    next.taken_steps = smoothed(taken_steps, real(taken));
    next.served_steps = measures.serves ? served_steps + std::max<std::uint64_t>(taken, 1) : 0;
    next.follower_average_s =
        measures.follower_bytes_per_s > 0.0 ? bytes_with_newcomer(next) / measures.follower_bytes_per_s : 0.0;
    next.served_syncs = measures.serves ? served_syncs + 1 : 0;
    if (measures.most_steps == 0.0 && next.members != members) next.whole_from = 0;  // the holder is gone, or pauses
    if (measures.lacks_links) next.ring_until = syncs + kSyncsInRing;
    if (next.members != members) {
        next.members_since = syncs;
        next.average_s = next.last_average_s = next.delay_s = next.probed_s = 0.0;  // they describe other links
    }
    next.probed_s = std::min(0.99 * next.probed_s, next.average_s);  // so a probe is repeated after 70 syncs
    count_costs(next, measures, taken);
    choose_stretch(next, measures);
    choose_momentum(next);
    choose_bits(next);
    choose_interval(next);
    // `step` is that of the last member to launch, so a whole interval from there would leave the links idle for a step.
    next.next_sync_at = next.step + next.interval - (next.reason == Reason::links && next.interval > 1 ? 1 : 0);
    return next;
}

double Plan::round() const { return kSyncsPerRound * std::max(taken_steps, 1.0); }

/// The programs end their steps at different moments, so an average begins about half a step late.
double Plan::overlap() const { return std::ceil(steps_in(*this, average_s + arithmetic_s) + 0.5); }

/// A ring rounds at every hop.
std::uint32_t Plan::bits_for(std::size_t count, std::uint64_t peers) const {
    if (count < kLeastQuantized) return 32;
    if (peers > kMostInCoarseRing && !makes_links(peers)) return 8;
    return bits == 8 && count > kMostWithEightBits ? 4 : static_cast<std::uint32_t>(bits);
}

bool Plan::makes_links(std::uint64_t peers) const {
    return peers > kMostInCoarseRing && peers <= kMostLinked && syncs >= ring_until;
}

/// With 4 bits, a member sends about a byte for each element. On a path whose delay decides, further hops would cost more.
bool Plan::has_costly_summary(std::size_t bytes) const {
    return members > kMostInCoarseRing && 4 * members * bytes > elements && 2.0 * delay_s <= average_s;
}

std::uint64_t Plan::most_steps_ahead() const { return std::max<std::uint64_t>(100, kSyncsPerRound * interval); }

/// The gap grows, because many newcomers can share the members' links, and because a device's averages are fetched as float32.
double Plan::gap_after_s(double own_average_s) const {
    if (!serves(*this)) return 0.0;
    const double gap_s =
        std::min(3.0 + real(served_syncs) / 3.0, 12.0) * std::max(own_average_s, follower_average_s) + kFetchGapS;
    return std::min(gap_s, std::max(8.0, length_of(*this) / 8.0) * step_s);
}

bool Plan::has_had_long_gaps() const {
    return syncs < whole_from || (served_steps != 0 && step > std::ranges::min(round_steps) + 16 + kSyncsPerRound * interval);
}

double Plan::weight_for(double own_step_s) const { return own_step_s > 1.6 * step_s ? slow_weight : 1.0; }

bool Plan::needs_delay() const { return members > 1 && average_s >= kLeastLinkS && (delay_s == 0.0 || syncs % 64 == 0); }

/// A brief dip costs less than the return of a machine. Each rest doubles the patience, because its reason can have been wrong.
bool Plan::needs_probe() const {
    const double patience = std::min(length_of(*this), kUsualRun) / 100.0 * real(1U << std::min<std::uint64_t>(rests, 4));
    return members >= 3 && served_steps == 0 && real(costly_steps) >= patience && average_s > 2.0 * probed_s &&
           real(step) < 0.9 * length_of(*this);
}

LinkMeasures Plan::slow_among(std::vector<ProbedLink> links) const {
    constexpr double kSlowFactor = 3.0, kLeastSlowS = 0.06;
    std::ranges::stable_sort(links, std::ranges::greater(), &ProbedLink::time_s);
    LinkMeasures split, best;
    for (const ProbedLink &link : links)
        split.others_speed += link.speed;
    const double usual_s = with_bits(*this, 4).average_s;
    double best_gain = kTolerated;
    for (std::size_t slow = 1; slow + 2 <= links.size() && links[slow - 1].time_s > kLeastSlowS; ++slow) {
        const ProbedLink &last = links[slow - 1];
        split = {slow, links.front().time_s, links[slow].time_s, split.slow_speed + last.speed, split.others_speed - last.speed};
        if (split.slow_s < kSlowFactor * split.others_s || last.time_s == split.others_s) continue;
        const double gain = gain_without(split, usual_s * split.others_s / split.slow_s);
        if (gain <= best_gain) continue;
        best = split;
        best_gain = gain;
    }
    return best;
}

/// A newcomer's speed is not known, so it counts like a member, less the tolerance that its fetch would use up.
double Plan::least_link(const std::vector<double> &candidates) const {
    if (members < 2 || average_s == 0.0) return 0.0;
    const Plan fine = with_bits(*this, 4);
    const auto longest_kept_s = [&](std::vector<ProbedLink> links) {
        for (ProbedLink &link : links)
            link.speed = std::max(0.0, 1.0 - (kTolerated - 1.0) * real(members + links.size()) / real(links.size()));
        links.insert(links.end(), members, {fine.average_s});
        const double slowest_s = std::ranges::max(links, {}, &ProbedLink::time_s).time_s;
        const LinkMeasures slow = with_average(fine, slowest_s).slow_among(links);
        return slow.slow_members != 0 ? slow.others_s : slowest_s;
    };
    const double bytes = bytes_with_newcomer(*this);
    double alone_s = std::max(kLeastLinkS, fine.average_s);
    for (const double factor : {256.0, 16.0, 4.0, 2.0, 1.4, 1.2, 1.1})
        alone_s = std::max(alone_s, longest_kept_s({{factor * alone_s}}));
    std::vector<ProbedLink> all(candidates.size());
    std::ranges::transform(candidates, all.begin(), [&](double rate) { return ProbedLink{bytes / rate}; });
    const double together_s = longest_kept_s(all);
    return bytes / (together_s > alone_s ? 1.1 * together_s : alone_s);
}

double Plan::settled_average_s() const {
    return syncs > members_since + kSyncsPerRound && served_steps == 0 ? with_bits(*this, 4).average_s : 0.0;
}

double Plan::gain_without(const LinkMeasures &links, double others_average_s) const {
    return best_time_of(*this, with_bits(*this, 4).average_s, links.others_speed + links.slow_speed) /
           best_time_of(*this, others_average_s, links.others_speed);
}

bool Plan::differs_much(const Plan &logged) const {
    const bool is_budget_new = reason == Reason::budget && logged.reason != reason && syncs > 2 * logged.syncs + kSyncsPerRound;
    if (is_budget_new) return true;
    if (members < 2 || average_s == 0.0 || syncs < logged.syncs + std::uint64_t{3} * kSyncsPerRound) return false;
    const auto [shorter, longer] = std::minmax(interval, logged.interval);
    return logged.syncs == 0 || longer >= std::max(2 * shorter, shorter + 2) ||
           (bits != logged.bits && syncs >= 2 * logged.syncs);
}

std::string Plan::choice_text() const {
    return "rounds of " + std::to_string(kSyncsPerRound * interval) + " steps, an overlap of " + short_number(overlap()) +
           ", and values of " + std::to_string(bits_for(elements, members)) + " bits";
}

std::string Plan::reason_text() const {
    std::string text;
    switch (reason) {
    case Reason::start: text = "the run has just begun"; break;
    case Reason::length: text = run_steps != 0 ? "they suit the run's length" : "they suit a long run"; break;
    case Reason::links: text = "the links allow no shorter rounds"; break;
    case Reason::newcomer: text = "a newcomer fetches the model between the averages"; break;
    case Reason::budget: text = budget_text(*this); break;
    }
    text += ". A step takes " + short_number(step_s) + " s. The averages of a round take " +
            short_number(kSyncsPerRound * average_s) + " s, and block a program for " +
            short_number(kSyncsPerRound * cost * step_s) + " s";
    if (members > 1 && kTolerated * time_of(*this) > 1.0)
        text += ". With these links and this length of the run, more machines cannot help";
    return text;
}

}  // namespace pccl::train
