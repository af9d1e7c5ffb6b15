// The facts that a member sends with the average of a fragment sync, and the decisions that all members draw from them.
//
// Guarantee: a verdict is equal at all members, except where a field says otherwise. Runs on the averager's thread.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "train/adaptive/link_probe.h"
#include "train/average/averager.h"
#include "train/epochs/rate_scale.h"
#include "train/schedule/adaptive_events.h"

namespace pccl::train {

struct SyncVerdict : adaptive::Verdict {
    std::optional<LinkProbe> rest;       ///< the slow members must rest
    double extra_s = 0.0;                ///< this member's time for the probe or the attachment
    std::vector<std::uint64_t> samples;  ///< as in sample_words.h
    std::uint64_t rate_change = RateScale::kNoEvidence;
};

struct SyncReport {
    Plan plan;
    std::uint64_t step = 0;
    double step_s = 0.0, cost = 0.0;  ///< as in SyncMeasures, of this member
    bool is_late = false, serves = false;
    double follower_bytes_per_s = 0.0;
    adaptive::Request request = adaptive::Request::none;
    std::uint64_t request_step = adaptive::kAnyStep;
    std::string attachment{};
    std::size_t elements = 0;      ///< of the fragment
    bool is_doubted = false;       ///< its last steps did not count, and it sends no new ones
    adaptive::Steps steps{};       ///< of its contribution
    double share = 1.0;            ///< the factor for their weight, if they are old
    bool counts_samples = false;   ///< in the weight of these steps
    std::uint64_t sent_bytes = 0;  ///< for its last average
    double most_bytes_per_s = 0.0;
    bool may_rest = false;  ///< members can tell resting peers their times; equal at all members
    /// With shared epochs.
    struct Samples {
        std::vector<std::uint64_t> words;  ///< as in sample_words.h
        std::size_t slot = 0;
        std::uint64_t open = 0;  ///< samples of the epoch that the model lacks
        std::string attachment;
    } samples{};

    /// For Contribution::words. Only a contribution that `counts` moves the run forward, unless none does.
    std::vector<std::uint64_t> words(std::uint64_t self, bool counts) const;
    /// For Contribution::conclude.
    Status decide(Collectives &collectives, const Average &average, SyncVerdict &out) const;
    /// The part of decide() that measures the links, if the plan needs that.
    Status probe(Collectives &collectives, SyncVerdict &out) const;
};

}  // namespace pccl::train
