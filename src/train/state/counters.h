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

/// Describes the outer state. It is equal at all members that have one outer state.
struct RunProgress {
    std::uint64_t outer_steps = 0;
    /// The inner steps that the outer state contains. A fixed schedule does not count them, because its outer steps show them.
    std::uint64_t model_steps = 0;
    Held held = Held::nothing;
    std::uint64_t round_end = 0;     ///< the inner step that ends the round, if the length of rounds changes (rounds.h)
    std::uint32_t round_length = 0;  ///< inner steps of the next rounds; 0: `sync_every`
    std::uint32_t rounds = 0;        ///< rounds that have ended; not counted if their length does not change
    std::uint32_t extra_syncs = 0;   ///< that were launched for admissions within a round

    /// Programs count their rounds with this number.
    std::uint64_t scheduled_outer_steps() const { return outer_steps - std::min<std::uint64_t>(outer_steps, extra_syncs); }
};

/// The norms of the outer parameters' changes, for the gap-aware penalty.
struct MoveNorms {
    double usual = 0.0;  ///< a running mean; not known unless it is positive
    double last = 0.0;
};

/// The values that pcclOuterAuto keeps from round to round.
struct AutoHistory {
    double size = 0.0;    ///< StepFactors::size of the first fragment's last step; 0: not known
    double growth = 1.0;  ///< that size over the one before it, below 2
    /// 0 to 1: the share of the full momentum that the steps use. It rises while the averages point along the momentum.
    double trust = 0.0;
    std::uint32_t delay_halvings = 0;  ///< a delayed average is applied after a round, a half or a quarter of it
};

/// The history of the rule that made the last outer step. A checkpoint can continue with the other rule, which then converts it.
class RuleHistory {
public:
    RuleHistory() = default;
    explicit RuleHistory(const MoveNorms &norms) : history_(norms) {}
    /// Rounds to the precision of the packed form, so that members and newcomers have the same values.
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
    RuleHistory history{};  ///< a part of the outer state, as `run`

    Counters at_step(std::uint64_t step) const { return {run, step, history}; }
};

using PackedCounters = std::array<std::uint64_t, 8>;
PackedCounters pack(const Counters &counters);
/// Accepts any words. It inverts pack().
Counters unpack(const PackedCounters &words);

}  // namespace pccl::train
