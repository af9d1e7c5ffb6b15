// The facts that a member sends with the average of a turn, and the decisions that all members draw from them.
//
// Guarantee: a verdict is equal at all members, except where a field says otherwise. Runs on the averager's thread.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "train/average/averager.h"
#include "train/plan/link_probe.h"
#include "train/schedule/planner.h"

namespace pccl::train {

/// Why a program asks for a full round (outer/full_round.cc). The members follow the largest.
enum class Wish : std::uint8_t { none, model, end };
constexpr std::uint64_t kNoWishStep = INT64_MAX - 1;

struct TurnVerdict {
    Plan plan;
    Wish wish = Wish::none;
    std::uint64_t wish_step = kNoWishStep;  ///< the smallest inner step of a program that has asked
    std::string attachment;                 ///< of one member that has asked for the model
    std::optional<LinkProbe> dropped;       ///< the slow members must leave
    double extra_s = 0.0;                   ///< this member's time for the probe or the attachment
};

struct TurnReport {
    Plan plan;
    std::uint64_t step = 0;
    double step_s = 0.0, cost = 0.0;  ///< as in SyncMeasures, of this member
    bool is_late = false, serves = false;
    Wish wish = Wish::none;
    std::uint64_t wish_step = kNoWishStep;
    std::string attachment{};
    std::size_t elements = 0;  ///< of the fragment

    /// For Contribution::words.
    std::vector<std::uint64_t> words(std::uint64_t self) const;
    /// For Contribution::conclude.
    Status decide(Collectives &collectives, const Average &average, TurnVerdict &out) const;
};

}  // namespace pccl::train
