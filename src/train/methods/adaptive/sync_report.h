// The facts that a member sends with the average of a fragment sync, and the decisions that all members draw from them.
//
// Guarantee: a verdict is equal at all members, except where a field says otherwise. Runs on the averager's thread.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "train/average/averager.h"
#include "train/epochs/rate_scale.h"
#include "train/methods/adaptive/link_probe.h"
#include "train/schedule/adaptive_events.h"

namespace pccl::train {

/// The schedule's verdict of one fragment sync, with the further results that only the trainer needs.
struct SyncVerdict : adaptive::Verdict {
    /// The result of a probe that has found members with slow links, which must be suspended. It is empty otherwise.
    std::optional<LinkProbe> rest;
    /// The time that this member has spent on probing the links or on the attachment. It differs between members.
    double extra_s = 0.0;
    /// The members' reports for shared epochs, encoded as in sample_words.h.
    std::vector<std::uint64_t> samples;
    /// The change of the learning-rate factor that this average suggests; see RateScale::change_for().
    std::uint64_t rate_change = RateScale::kNoEvidence;
    /// Whether an earlier member has the SyncReport::first_batches of this one. It differs between members.
    bool repeats_batches = false;
};

/// The measurements and requests that this member sends with the average of one fragment sync.
struct SyncReport {
    Plan plan;
    std::uint64_t step = 0;
    /// The time of one inner step of this member.
    double step_s = 0.0;
    /// The time that this member's program has lost to the arithmetic of a sync, in its own steps.
    double cost = 0.0;
    /// The time that this member has spent in the background before and after its last average.
    double arithmetic_s = 0.0;
    /// Whether the sync is made in the background, because the program is late.
    bool is_late = false;
    /// Whether newcomers are fetching the state from this member.
    bool serves = false;
    double follower_bytes_per_s = 0.0;
    adaptive::Request request = adaptive::Request::none;
    std::uint64_t request_step = adaptive::kAnyStep;
    std::string attachment{};
    /// The number of elements in the fragment.
    std::size_t elements = 0;
    /// Whether this member's last steps did not count, and it sends no new ones. The plan then ignores its speed.
    bool is_doubted = false;
    /// The inner steps that this member's contribution contains.
    adaptive::Steps steps{};
    /// The factor for the weight of `steps`. It is below 1 if they are stale.
    double share = 1.0;
    /// Whether the weight of `steps` is a number of samples.
    bool counts_samples = false;
    /// The bytes that this member has sent for its last average.
    std::uint64_t sent_bytes = 0;
    double most_bytes_per_s = 0.0;
    /// Whether members can be suspended, which needs that the others can send them their times. It is equal at all members.
    bool may_rest = false;
    /// A hash of the program's first batches, or 0. Only the largest one of the members is compared with the others.
    std::uint64_t first_batches = 0;
    /// The part of the report that a run with shared epochs adds.
    struct Samples {
        /// This member's SampleReport, encoded as in sample_words.h.
        std::vector<std::uint64_t> words;
        std::size_t slot = 0;
        std::size_t slots = 0;
        /// The number of samples of the present epoch that the model lacks.
        std::uint64_t open = 0;
        std::string attachment;
    } samples{};

    /// Encodes this report for Contribution::words. Only a contribution that `counts` advances the run's step, unless none does.
    std::vector<std::uint64_t> words(std::uint64_t self, bool counts) const;
    /// Computes the verdict from the reports of all members, which `average` has combined. Contribution::conclude calls it.
    Status decide(Collectives &collectives, const Average &average, SyncVerdict &out) const;
    /// Measures the network's latency and looks for slow links, if the plan needs that. It is a part of decide().
    Status probe(Collectives &collectives, SyncVerdict &out) const;
};

}  // namespace pccl::train
