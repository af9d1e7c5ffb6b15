// The planner of pcclMethodAutoDiLoCo. docs/reference/auto-rules.md has its formulas and their reasons.
//
// A *fragment sync*, or sync, is the average of one fragment, and a round has kSyncsPerRound syncs. Times without a unit are
// inner steps of the fastest member. Guarantee: a plan depends on the plan before it and on reduced values only, through
// operations that IEEE 754 defines exactly, so all members get the same bits. Pure; the caller sets a FloatMode.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "train/method.h"

namespace pccl::train {

constexpr double kJitterS = 0.01;  ///< shorter times can be the scheduler's

/// The facts that one sync gives all members. 0: not known.
struct SyncMeasures {
    std::uint64_t step = 0;  ///< the largest inner step of a member
    std::uint64_t run_steps = 0;
    std::uint64_t members = 0;
    double step_s = 0.0;     ///< of the fastest member
    double average_s = 0.0;  ///< of the sync before, without the wait for other members
    double cost = 0.0;       ///< the most steps that a program has lost to the arithmetic of a sync
    bool serves = false;     ///< a newcomer is fetching the state
};

/// The result of a probe of the members' links (link_probe.h).
struct LinkMeasures {
    std::uint64_t slow_members = 0;
    double slow_s = 0.0, others_s = 0.0;          ///< the longest time of the slow members, and of the others
    double slow_speed = 0.0, others_speed = 0.0;  ///< their steps for each step of the run
};

/// A tensor of the shared state, so it has no padding. Checkpoints lack it, because another fleet can resume them.
struct Plan {
    enum class Reason : std::uint64_t { start, length, arithmetic, links, newcomer };

    std::uint64_t syncs = 0;     ///< that have been launched
    std::uint64_t interval = 1;  ///< steps between two syncs
    std::uint64_t bits = 4;
    std::uint64_t bits_since = 0;  ///< a sync
    Reason reason = Reason::start;
    std::uint64_t step = 0;          ///< of the last sync
    std::uint64_t next_sync_at = 0;  ///< the step after which the next sync is due
    std::uint64_t run_steps = 0, members = 0;
    std::uint64_t served_steps = 0;  ///< for which newcomers have been fetching
    std::uint64_t costly_steps = 0;  ///< for which the links have cost much
    double probed_s = 0.0;           ///< `average_s` at the last probe of these members
    /// Running means. A sync takes more than `interval` while averages are slower than planned.
    double step_s = 0.0, average_s = 0.0, cost = 0.0, taken_steps = 0.0;

    Plan after(const SyncMeasures &measures) const;

    double round() const;
    /// The steps between a contribution and its outer step.
    double overlap() const;
    /// 2, 4 or 8; 32 for a fragment that is too small to gain from quantization.
    std::uint32_t bits_for(std::size_t elements) const;
    /// A program waits for an average after this many steps, because a fault would lose them all.
    std::uint64_t most_steps_ahead() const;

    /// Whether the members must look for slow links now.
    bool needs_probe() const;
    /// Whether the run reaches its model sooner without the slow members.
    bool is_better_without(const LinkMeasures &links) const;

    /// Whether the log needs a line, if its last one described `logged`.
    bool differs_much(const Plan &logged) const;
    std::string words(std::size_t elements) const;
};

/// A running mean that follows a lasting change within a few samples, and that one pause hardly moves.
double smoothed(double mean, double sample);

}  // namespace pccl::train
