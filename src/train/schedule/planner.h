// The planner of pcclMethodAutoDiLoCo. docs/internals/auto-diloco.md has its formulas and their reasons.
//
// A *fragment sync*, or sync, is the average of one fragment, and a round has kSyncsPerRound syncs. Times without a unit are
// inner steps of the fastest member. Guarantee: a plan depends on the plan before it and on reduced values only, through
// operations that IEEE 754 defines exactly, so all members get the same bits. Pure; the caller sets a FloatMode.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "train/settings/method_table.h"

namespace pccl::train {

/// Delays shorter than this many seconds can be noise from the operating system's scheduler.
constexpr double kJitterS = 0.01;

/// The measurements that one sync gives all members. A value of 0 means that it is not known.
struct SyncMeasures {
    /// The largest inner step of a member.
    std::uint64_t step = 0;
    std::uint64_t run_steps = 0;
    std::uint64_t members = 0;
    /// The time of one step of the fastest member.
    double step_s = 0.0;
    /// The duration of the previous sync's average, without the wait for other members.
    double average_s = 0.0;
    /// The most time that a program has lost to the arithmetic of a sync, in steps.
    double cost = 0.0;
    /// The most time that a member has spent in the background before and after the previous sync's average.
    double arithmetic_s = 0.0;
    /// Whether a newcomer is fetching the state.
    bool serves = false;
    /// The slowest measured bandwidth of a newcomer that is fetching the state.
    double follower_bytes_per_s = 0.0;
    /// The number of elements in the fragment.
    std::uint64_t elements = 0;
    /// The most bytes that a member has sent for the previous sync.
    double sent_bytes = 0.0;
    /// The smallest limit that a member has set for its traffic.
    double most_bytes_per_s = 0.0;
    /// Whether programs wait for this sync.
    bool blocks = false;
    /// Whether two members cannot be linked to each other.
    bool lacks_links = false;
    /// The number of steps in the contribution with the largest weight.
    double lead_steps = 0.0;
    /// The weighted mean of the contributions' numbers of steps.
    double mean_steps = 0.0;
    /// The most steps in any contribution.
    double most_steps = 0.0;
};

/// One member's result in a probe of the links (link_probe.h).
struct ProbedLink {
    double time_s = 0.0;
    /// The steps that the member makes for each step of the run.
    double speed = 1.0;
};

/// A split of the members into those with the slowest links and the others.
struct LinkMeasures {
    std::uint64_t slow_members = 0;
    /// The longest probe time among the slow members.
    double slow_s = 0.0;
    /// The longest probe time among the other members.
    double others_s = 0.0;
    /// The sum of ProbedLink::speed over the slow members.
    double slow_speed = 0.0;
    /// The sum of ProbedLink::speed over the other members.
    double others_speed = 0.0;
};

/// The interval between syncs and the bits that AutoDiLoCo has chosen, with the measurements behind them. It is a tensor of the
/// shared state, so it has no padding. Checkpoints lack it, because another fleet can resume them.
struct Plan {
    enum class Reason : std::uint64_t { start, length, links, newcomer, budget };
    /// The fate of the outer momentum at an admission. It is `dropped` while it is of little use, so that newcomers need not
    /// fetch it.
    enum class Momentum : std::uint64_t { kept, dropped };

    /// The number of syncs that have been launched.
    std::uint64_t syncs = 0;
    /// The planned number of steps between two syncs.
    std::uint64_t interval = 1;
    std::uint64_t bits = 4;
    Reason reason = Reason::start;
    Momentum momentum = Momentum::kept;
    /// The step of the run at the last sync.
    std::uint64_t step = 0;
    /// The steps of the run at the last syncs, indexed by the sync's number modulo kSyncsPerRound.
    std::array<std::uint64_t, kSyncsPerRound> round_steps{};
    /// The step after which the next sync is due.
    std::uint64_t next_sync_at = 0;
    std::uint64_t run_steps = 0;
    std::uint64_t members = 0;
    std::uint64_t elements = 0;
    /// The number of the sync at which `bits` last changed.
    std::uint64_t bits_since = 0;
    /// The number of the sync at which `members` last changed.
    std::uint64_t members_since = 0;
    /// Averages use a ring until the sync with this number, because two members could not be linked.
    std::uint64_t ring_until = 0;
    /// Before the sync with this number, the outer state lacks many steps that the members have held back.
    std::uint64_t whole_from = 0;

    /// The number of steps for which newcomers have been fetching the state.
    std::uint64_t served_steps = 0;
    /// The number of syncs for which newcomers have been fetching the state.
    std::uint64_t served_syncs = 0;
    /// The number of consecutive steps in which the links have slowed the run noticeably.
    std::uint64_t costly_steps = 0;
    /// How often members have been suspended because of slow links.
    std::uint64_t rests = 0;
    /// The value of `average_s` at the last probe of the present members' links.
    double probed_s = 0.0;
    /// The running mean of SyncMeasures::step_s.
    double step_s = 0.0;
    /// The running mean of SyncMeasures::average_s.
    double average_s = 0.0;
    /// The running mean of SyncMeasures::arithmetic_s.
    double arithmetic_s = 0.0;
    /// The running mean of SyncMeasures::cost.
    double cost = 0.0;
    /// The running mean of the steps between two syncs. It exceeds `interval` while averages are slower than planned.
    double taken_steps = 0.0;
    double last_average_s = 0.0;
    /// The time that an average would take over the link of the slowest newcomer.
    double follower_average_s = 0.0;
    /// The latency: the part of `average_s` that an average without bytes takes too.
    double delay_s = 0.0;
    /// A decaying count of the syncs for which programs have waited.
    double blocking_syncs = 0.0;
    /// A count of steps that decays like `blocking_syncs`, so that their ratio describes the recent past.
    double counted_steps = 0.0;
    double most_bytes_per_s = 0.0;
    double sent_bytes = 0.0;
    /// The bytes that have been sent beyond the traffic limit so far.
    double excess_bytes = 0.0;
    /// The factor that gives the last average the length of its contribution with the largest weight.
    double stretch = 1.0;
    /// The factor for the weights of slow members. Lowering it keeps `stretch` within its limit.
    double slow_weight = 1.0;
    /// The most samples in one step, among the last contributions that were weighted by samples.
    double step_samples = 0.0;

    /// Returns the plan that follows this one after a sync with these measurements.
    Plan after(const SyncMeasures &measures) const;

    /// Returns the measured length of a round in steps.
    double round() const;
    /// Returns the number of steps between a contribution and its outer step.
    double overlap() const;
    /// Returns the bits per value for an average of `count` elements: 2, 4 or 8, or 32 if they are too few to gain from
    /// quantization.
    std::uint32_t bits_for(std::size_t count, std::uint64_t peers) const;
    /// Returns whether an average requests the links of a grid, so that it rounds each value at most three times.
    bool makes_links(std::uint64_t peers) const;
    /// Returns whether an average would be delayed if each member sent a summary of this size to every other member.
    bool has_costly_summary(std::size_t bytes) const;
    /// Returns the number of steps after which a program waits for the average in flight, because a fault would lose them all.
    std::uint64_t most_steps_ahead() const;
    /// Returns the pause between an average of this duration and the next one, in which newcomers fetch the state.
    double gap_after_s(double own_average_s) const;
    /// Returns whether the pauses for newcomers have left far more steps unsent than a planned round has.
    bool has_had_long_gaps() const;
    /// Returns the factor for the weight of a member whose steps take this time.
    double weight_for(double own_step_s) const;

    /// Returns whether the members must measure the latency `delay_s` now.
    bool needs_delay() const;
    /// Returns whether the members must look for slow links now.
    bool needs_probe() const;
    /// Returns the slow members without which the run seems to reach its model sooner; there can be none. Admissions, pauses for
    /// newcomers and suspensions all follow this one decision.
    LinkMeasures slow_among(std::vector<ProbedLink> links) const;
    /// Returns the least bytes per second with which slow_among() keeps a newcomer, alone or together with newcomers that have
    /// the bandwidths `candidates`. Returns 0 if it keeps any newcomer.
    double least_link(const std::vector<double> &candidates) const;
    /// Returns the time of an average with 4 bits, or 0 until the present members have measured it undisturbed.
    double settled_average_s() const;
    /// Returns the speed-up of the run without the slow members, if an average with 4 bits then takes `others_average_s`.
    double gain_without(const LinkMeasures &links, double others_average_s) const;

    /// Returns whether this plan differs enough from `logged`, the last one in the log, to deserve a new line.
    bool differs_much(const Plan &logged) const;
    /// Returns the plan as text for the log, such as "rounds of 8 steps, an overlap of 2, and values of 4 bits".
    std::string choice_text() const;
    /// Returns the reason for the plan and the measurements behind it, as text for the log.
    std::string reason_text() const;
};

/// Returns the running `mean` updated by `sample`. It follows a lasting change within a few samples, and one pause hardly moves
/// it.
double smoothed(double mean, double sample);

}  // namespace pccl::train
