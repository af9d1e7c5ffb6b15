// The bookkeeping of a run that shares its epochs: which samples the model still lacks, and which member trains on them. Pure.
//
// A *sample index* (in identifiers, a "place") numbers the samples of the run: index p is sample p % N in the order of epoch p /
// N. Each member has a *slot* with a queue of ranges, and sends a SampleReport with each average. All members follow the same
// reports, so their copies are equal.
//
// A stream has no known N. Its indices count batches, and the account ends an epoch where a pass over the stream ends.
//
// Guarantee: each sample index of the present epoch is free, in one queue, or done. It is done when a report says that the model
// has its step, or when kMostStrikes contributions with it were left out. The size depends on the members, and not on the data.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "train/epochs/shard_ledger.h"

namespace pccl::train {

/// A range of consecutive sample indices.
struct SampleRange {
    std::uint64_t first = 0;
    std::uint64_t count = 0;
    /// How often a member's steps on this range were left out of the model, although that member failed no more than the others.
    std::uint64_t strikes = 0;

    bool operator==(const SampleRange &) const = default;
};

/// The gradient accumulation of one member's steps. A member whose steps cannot be divided has the default values.
struct Accumulation {
    static constexpr std::uint64_t kMostBatches = 65535;
    /// The value of `update_share` that would mean the whole time of a step.
    static constexpr std::uint64_t kWholeStep = 1024;

    /// The batches in each step that the program has stated for a single machine.
    std::uint64_t stated = 1;
    /// The batches in each step that the run has planned, from 1 to `stated`.
    std::uint64_t batches = 1;
    /// The optimizer's part of the time of a step, in units of 1 / kWholeStep. It is below kWholeStep.
    std::uint64_t update_share = 0;
    /// The fewest batches that the program needs in a step, from 1 to `stated`.
    std::uint64_t fewest = 1;
    /// Whether the program's optimizer divides each step by the gradient's size, as Adam does.
    bool is_adaptive = false;
};

/// What one member knows of the present pass over a stream.
struct PassReport {
    /// The batches of a step on one machine, of which the first index of an epoch is a multiple. With 0, passes are no epochs.
    std::uint64_t step_batches = 0;
    /// If the stream is divided by position, it has a batch for each index below this one.
    std::uint64_t extent = 0;
    /// Whether the pass has no further batch.
    bool has_ended = false;
    /// A hash of some batches in its lowest kProbeBits, and above them a number that says which ones. It is 0 if the stream has
    /// no order that members can compare.
    std::uint64_t probe = 0;

    static constexpr unsigned kProbeBits = 32;
};

/// One member's progress through its queue of samples, which it sends with each average. The fields from `lost` to `kept` count
/// samples from the head of that queue. The report of a lost member has only zeros.
struct SampleReport {
    /// A member with this `step_us` gets no samples while others can train.
    static constexpr std::uint64_t kNeverUs = std::uint64_t{1} << 36U;

    std::uint64_t step_samples = 0;
    /// The time of one of the member's steps, or 0 if it is not known.
    std::uint64_t step_us = 0;
    /// The model will not get the steps on this many samples.
    std::uint64_t lost = 0;
    /// After this average, the model has the steps on this many samples, except the lost ones.
    std::uint64_t whole = 0;
    /// The program has trained on this many samples.
    std::uint64_t used = 0;
    /// The member keeps this many samples, and gives the rest of its queue back to the run.
    std::uint64_t kept = 0;
    Accumulation accumulation{};
    ShardReport shards{};
    /// A hash of the first batches of a program that draws its own, or 0.
    std::uint64_t first_batches = 0;
    PassReport pass{};

    bool is_present() const { return step_samples != 0; }
};

/// Assigns the samples of the present epoch to the members, and tracks which of them the model contains.
class SampleAccount {
public:
    static constexpr std::uint64_t kMostSamples = (std::uint64_t{1} << 40U) - 1;
    static constexpr std::uint64_t kMostPlaces = std::uint64_t{1} << 62U;
    /// A range is given up for this epoch after the steps on it were left out this often.
    static constexpr std::uint64_t kMostStrikes = 3;
    /// A member counts as broken if it has this many more failed contributions than another one. The limit allows for one value
    /// that is not finite, which spoils up to five contributions.
    static constexpr std::uint64_t kMostFailures = 12;
    /// The most words that pack() returns.
    static constexpr std::size_t kMostWords = 16384;
    using Ranges = std::deque<SampleRange>;

    /// The facts about the data that stay constant for the whole run.
    struct Data {
        /// The number of samples in an epoch.
        std::uint64_t samples = 0;
        /// The size of the data set from which the samples are drawn.
        std::uint64_t length = 0;
        std::uint64_t seed = 0;
        /// Identifies which of several equivalent algorithms computes the order from the seed. It is 0 if that is not known.
        std::uint64_t shuffle = 0;

        bool operator==(const Data &) const = default;
    };
    /// The result of follow(). The slots of lost members are removed, and the others keep their order.
    struct Deal {
        /// For each slot, the number of samples that the member should keep. It should give the rest of its queue back.
        std::vector<std::uint64_t> quotas;
        /// The number of samples of the present epoch on which no program has trained.
        std::uint64_t unused = 0;
        /// The number of samples that have now reached kMostStrikes. The training cannot continue without them.
        std::uint64_t given_up = 0;
        std::uint64_t first_given_up = 0;  ///< the place of the first of those samples in its epoch
        bool ends_epoch = false;
    };

    /// The sample indices before `first` count as done.
    SampleAccount(Data data, std::uint64_t first) : data_(data), begin_(first), end_(first) {}

    const Data &data() const { return data_; }
    void set_order(std::uint64_t seed, std::uint64_t shuffle) {
        data_.seed = seed;
        data_.shuffle = shuffle;
    }
    /// Returns the first sample index of the present epoch. It equals end() before the first follow() and at the run's end.
    std::uint64_t begin() const { return begin_; }
    std::uint64_t end() const { return end_; }
    /// Returns the number of passes over a stream that have ended an epoch.
    std::uint64_t passes() const { return passes_; }
    /// Returns whether end() is the end of a pass.
    bool is_cut() const { return is_cut_; }
    /// Returns the number of samples of the whole run that are done.
    std::uint64_t done() const;
    std::size_t slots() const { return slots_.size(); }
    const Ranges &queue(std::size_t slot) const { return slots_.at(slot).queue; }
    const ShardLedger &shards() const { return shards_; }

    /// Appends `count` empty slots for newcomers. Members and newcomers call this after each synchronization.
    void add_slots(std::size_t count);
    /// Takes one report for each slot, and assigns each member the samples for up to `steps` steps. The run ends after `length`
    /// samples.
    Deal follow(std::span<const SampleReport> reports, std::uint64_t length, std::uint64_t steps);

    /// Returns a description of the first invariant that does not hold, or "" if all hold.
    std::string flaw() const;
    std::vector<std::uint64_t> pack() const;
    /// Decodes the result of pack(), and ignores zeros after it. Accepts any input, and returns nullopt if it is invalid.
    static std::optional<SampleAccount> unpack(std::span<const std::uint64_t> words);

    /// The step of the fastest member at the last average. The plan and the outer optimizer count time in such steps.
    std::uint64_t clock = 0;
    /// The value of RateScale::gain. It is stored here so that newcomers and checkpoints get it.
    std::uint64_t rate_gain = 0;

private:
    struct Slot {
        Ranges queue;
        /// How often the member has reported lost steps since the model last got steps of it.
        std::uint64_t failures = 0;
    };

    std::uint64_t fewest_failures() const;
    void forget_failures();
    void settle(Slot &slot, SampleReport &report, bool is_sound, Deal &deal);
    void tidy_free();
    void cut_at(std::uint64_t end, std::span<SampleReport> present);
    void find_end_of_pass(std::span<SampleReport> present);
    void lend_shards(std::span<SampleReport> present, const Deal &deal, bool begins_passes);
    void deal_out(std::span<const SampleReport> reports, std::uint64_t steps, Deal &deal);

    Data data_;
    std::uint64_t begin_ = 0;
    std::uint64_t end_ = 0;
    std::uint64_t passes_ = 0;
    bool is_cut_ = false;
    /// The ranges that are assigned to no member, sorted by sample index.
    Ranges free_;
    std::vector<Slot> slots_;
    ShardLedger shards_;
};

/// Returns the total number of samples in the ranges.
std::uint64_t samples_in(const SampleAccount::Ranges &ranges);
/// Returns the number of samples among the first `count` of the ranges whose index is at least `end`.
std::uint64_t samples_beyond(const SampleAccount::Ranges &ranges, std::uint64_t count, std::uint64_t end);
/// Returns whether each member that reads a stream by position has an order that the others must have too.
bool are_streams_compared(std::span<const SampleReport> reports);
/// Returns the shortest known `step_us` of the reports, or 1 if none is known. A member without a measurement counts as that
/// fast.
std::uint64_t fastest_step_us(std::span<const SampleReport> reports);

}  // namespace pccl::train
