// The counters of a trainer: the run's progress, this peer's step, and the history of the outer rule. Pure.
//
// Checkpoints, digests and the shared state have them as eight words. Only pack() and unpack() know those words.
#pragma once

#include <algorithm>
#include <array>
#include <cstdint>
#include <variant>

#include "train/state/held.h"

namespace pccl::train {

/// The progress of the outer state. It is equal at all members that have the same outer state.
struct RunProgress {
    std::uint64_t outer_steps = 0;
    /// The inner steps that the outer state contains. A fixed schedule does not count them, because its outer steps show them.
    std::uint64_t model_steps = 0;
    Held held = Held::nothing;
    /// The inner step that ends the present round, if the length of rounds changes (rounds.h). When gossip resumes, this field
    /// has the number of its round instead, and `round_length` has its position in that round.
    std::uint64_t round_end = 0;
    /// The inner steps of the next rounds. With 0, they have `sync_every` steps.
    std::uint32_t round_length = 0;
    /// The number of rounds that have ended. It is counted only if their length changes.
    std::uint32_t rounds = 0;
    /// The number of unscheduled syncs that were launched to admit newcomers within a round.
    std::uint32_t extra_syncs = 0;

    /// Returns the outer steps without those of extra syncs. Programs count their rounds with this number.
    std::uint64_t scheduled_outer_steps() const { return outer_steps - std::min<std::uint64_t>(outer_steps, extra_syncs); }
};

/// The norms of the outer parameters' changes, from which pcclMethodCO2 computes its staleness penalty.
struct MoveNorms {
    /// The running mean of the norms. It is not known unless it is positive.
    double usual = 0.0;
    double last = 0.0;
};

/// The values that pcclOuterAuto keeps from round to round.
struct AutoHistory {
    /// StepFactors::size of the first fragment's last outer step, or 0 if it is not known.
    double size = 0.0;
    /// The ratio of `size` to its value one round earlier. It is below 2.
    double growth = 1.0;
    /// The share of the full momentum that the outer steps use, from 0 to 1. It rises while the averages point along the
    /// momentum.
    double trust = 0.0;
    /// How often the delay of an average is halved: 0, 1 or 2 apply it after a whole round, a half or a quarter of it.
    std::uint32_t delay_halvings = 0;
};

/// The history that the outer optimizer keeps: an AutoHistory for pcclOuterAuto, and MoveNorms otherwise. A checkpoint can
/// continue with the other kind of optimizer, which then converts it.
class RuleHistory {
public:
    RuleHistory() = default;
    explicit RuleHistory(const MoveNorms &norms) : history_(norms) {}
    /// Rounds `history` to the precision of the packed counters, so that members and newcomers have the same values.
    explicit RuleHistory(AutoHistory history);

    bool is_automatic() const { return std::holds_alternative<AutoHistory>(history_); }
    MoveNorms norms() const;
    AutoHistory automatic() const;

private:
    std::variant<MoveNorms, AutoHistory> history_;
};

struct Counters {
    RunProgress run{};
    /// The step of the run at which this peer's program is. Members can differ in it, and a slow one skips steps.
    std::uint64_t inner_steps = 0;
    /// The outer optimizer's history. Like `run`, it is a part of the outer state.
    RuleHistory history{};

    Counters at_step(std::uint64_t step) const { return {run, step, history}; }
};

using PackedCounters = std::array<std::uint64_t, 8>;
PackedCounters pack(const Counters &counters);
/// Decodes the result of pack(). It accepts any words.
Counters unpack(const PackedCounters &words);

}  // namespace pccl::train
