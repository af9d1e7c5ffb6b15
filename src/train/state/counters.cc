// See train/state/counters.h.
//
// The words are: outer steps, inner steps, Held with the extra syncs, two doubles of history, model steps, round end, and round
// length with rounds. The first of a pair has the lower 32 bits.
// The doubles are MoveNorms. An AutoHistory has its size in the second, and its other fields in the first as a negative integer.
#include "train/state/counters.h"

#include <algorithm>
#include <bit>
#include <cmath>

namespace pccl::train {
namespace {

constexpr unsigned kFieldBits = 21;
constexpr std::uint64_t kFieldMask = (std::uint64_t{1} << kFieldBits) - 1;
constexpr double kFieldOne = 0x1p20;

std::uint64_t to_field(double value) { return static_cast<std::uint64_t>(std::round(value * kFieldOne)); }
double from_field(std::uint64_t word) { return static_cast<double>(word & kFieldMask) / kFieldOne; }

MoveNorms pack_history(const RuleHistory &history) {
    if (!history.is_automatic()) return history.norms();
    const auto [size, growth, trust, halvings] = history.automatic();
    return {-static_cast<double>(to_field(trust) | to_field(growth) << kFieldBits | std::uint64_t{halvings} << 2 * kFieldBits),
            size};
}

RuleHistory unpack_history(const MoveNorms &doubles) {
    if (!(std::signbit(doubles.usual) && doubles.usual > -0x1p48)) return RuleHistory(doubles);
    const auto word = static_cast<std::uint64_t>(-doubles.usual);
    return RuleHistory(AutoHistory{.size = doubles.last,
                                   .growth = from_field(word >> kFieldBits),
                                   .trust = std::min(1.0, from_field(word)),
                                   .delay_halvings = static_cast<std::uint32_t>(word >> 2 * kFieldBits & 3U)});
}

}  // namespace

RuleHistory::RuleHistory(AutoHistory history) {
    history.trust = from_field(to_field(history.trust));
    history.growth = from_field(to_field(history.growth));
    history_ = history;
}

MoveNorms RuleHistory::norms() const {
    return is_automatic() ? MoveNorms{.last = std::get<AutoHistory>(history_).size} : std::get<MoveNorms>(history_);
}

/// In release 2.2.0, pcclOuterAuto kept norms, and its runs have their full momentum.
AutoHistory RuleHistory::automatic() const {
    return is_automatic() ? std::get<AutoHistory>(history_)
                          : AutoHistory{.size = norms().last, .trust = norms().usual > 0.0 ? 1.0 : 0.0};
}

PackedCounters pack(const Counters &counters) {
    const RunProgress &run = counters.run;
    const MoveNorms doubles = pack_history(counters.history);
    return {run.outer_steps,
            counters.inner_steps,
            static_cast<std::uint64_t>(run.held) | std::uint64_t{run.extra_syncs} << 32U,
            std::bit_cast<std::uint64_t>(doubles.usual),
            std::bit_cast<std::uint64_t>(doubles.last),
            run.model_steps,
            run.round_end,
            run.round_length | std::uint64_t{run.rounds} << 32U};
}

Counters unpack(const PackedCounters &words) {
    const auto [outer_steps, inner_steps, held, usual, last, model_steps, round_end, rounds] = words;
    return {{outer_steps, model_steps, static_cast<Held>(held & UINT32_MAX), round_end, static_cast<std::uint32_t>(rounds),
             static_cast<std::uint32_t>(rounds >> 32U), static_cast<std::uint32_t>(held >> 32U)},
            inner_steps,
            unpack_history({std::bit_cast<double>(usual), std::bit_cast<double>(last)})};
}

}  // namespace pccl::train
