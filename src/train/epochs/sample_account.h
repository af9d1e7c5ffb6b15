// The account of a run that shares its epochs: which samples the model still lacks, and which member trains on them. Pure.
//
// A *place* numbers the samples of the run: place p is sample p % N in the order of epoch p / N. Each member has a *slot* with a
// queue of ranges, and sends a SampleReport with each average. All members follow the same reports, so their accounts are equal.
//
// Guarantee: each place of the present epoch is free, in one queue, or done. It is done when a report says that the model has its
// step, or when kMostStrikes contributions with it were left out. The size depends on the members, and not on the data.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <string>
#include <vector>

namespace pccl::train {

struct SampleRange {
    std::uint64_t first = 0, count = 0;
    std::uint64_t strikes = 0;  ///< how often a sound member's steps on it were left out

    bool operator==(const SampleRange &) const = default;
};

/// The batches of one step. A member whose steps cannot be divided has the defaults.
struct Accumulation {
    static constexpr std::uint64_t kMostBatches = 65535, kWholeStep = 1024;

    std::uint64_t stated = 1;        ///< by the program, for one machine
    std::uint64_t batches = 1;       ///< by the plan; from 1 to `stated`
    std::uint64_t update_share = 0;  ///< the optimizer's part of the step's time; below kWholeStep
    std::uint64_t fewest = 1;        ///< the program needs at least this many batches in a step; from 1 to `stated`
    bool is_adaptive = false;        ///< its optimizer divides each step by the gradient's size, as Adam does
};

/// The fields from `lost` to `kept` count samples from the head of the member's queue. A member that was lost has only zeros.
struct SampleReport {
    std::uint64_t step_samples = 0;
    std::uint64_t step_us = 0;  ///< 0: not known
    std::uint64_t lost = 0;     ///< the model will not get these steps
    std::uint64_t whole = 0;    ///< the model has these steps after this average, except the lost ones
    std::uint64_t used = 0;     ///< the program has trained on these
    std::uint64_t kept = 0;     ///< the member returns the rest
    Accumulation accumulation{};

    bool is_present() const { return step_samples != 0; }
};

class SampleAccount {
public:
    static constexpr std::uint64_t kMostSamples = (std::uint64_t{1} << 40U) - 1, kMostPlaces = std::uint64_t{1} << 62U;
    static constexpr std::uint64_t kMostStrikes = 3;
    /// One value that is not finite spoils up to five contributions. A member with this many more than another one is broken.
    static constexpr std::uint64_t kMostFailures = 12;
    static constexpr std::size_t kMostWords = 16384;  ///< of pack()
    using Ranges = std::deque<SampleRange>;

    /// The facts that stay for the whole run.
    struct Data {
        std::uint64_t samples = 0;  ///< of an epoch
        std::uint64_t length = 0;   ///< of the data set from which they are drawn
        std::uint64_t seed = 0;
        std::uint64_t shuffle = 0;  ///< which of several equivalent ways draws the order from the seed; 0: not known

        bool operator==(const Data &) const = default;
    };
    /// The result of follow(). The slots of lost members are removed, and the others keep their order.
    struct Deal {
        std::vector<std::uint64_t> quotas;  ///< by slot: a member should return the samples after this many
        std::uint64_t unused = 0;           ///< samples of the present epoch on which no program has trained
        std::uint64_t given_up = 0;         ///< samples that have got their last strike
        bool ends_epoch = false;
    };

    /// The places before `first` count as done.
    SampleAccount(Data data, std::uint64_t first) : data_(data), begin_(first), end_(first) {}

    const Data &data() const { return data_; }
    void set_order(std::uint64_t seed, std::uint64_t shuffle) {
        data_.seed = seed;
        data_.shuffle = shuffle;
    }
    /// The places of the present epoch. They are equal before the first deal and at the run's end.
    std::uint64_t begin() const { return begin_; }
    std::uint64_t end() const { return end_; }
    /// The number of places of the run that are done.
    std::uint64_t done() const;
    std::size_t slots() const { return slots_.size(); }
    const Ranges &queue(std::size_t slot) const { return slots_.at(slot).queue; }

    /// Members and newcomers call this after each synchronization.
    void add_slots(std::size_t count);
    /// Takes one report for each slot, and deals each member the samples for up to `steps` steps. The run ends at `length`.
    Deal follow(std::span<const SampleReport> reports, std::uint64_t length, std::uint64_t steps);

    /// The first invariant that does not hold; "" if all do.
    std::string flaw() const;
    std::vector<std::uint64_t> pack() const;
    /// Accepts any words, and ignores those after the account. Empty if they have a flaw.
    static std::optional<SampleAccount> unpack(std::span<const std::uint64_t> words);

    /// The step of the fastest member at the last average. The plan and the outer rule count time in these.
    std::uint64_t clock = 0;
    std::uint64_t rate_gain = 0;  ///< RateScale::gain

private:
    struct Slot {
        Ranges queue;
        std::uint64_t failures = 0;  ///< reports of a loss since the model last got its steps
    };

    std::uint64_t fewest_failures() const;
    void settle(Slot &slot, SampleReport &report, bool is_sound, Deal &deal);
    void tidy_free();
    void deal_out(std::span<const SampleReport> reports, std::uint64_t steps, Deal &deal);

    Data data_;
    std::uint64_t begin_ = 0, end_ = 0;
    Ranges free_;  ///< by place
    std::vector<Slot> slots_;
};

std::uint64_t samples_in(const SampleAccount::Ranges &ranges);
/// The shortest `step_us` that is known, or 1. A member without a measurement counts as that fast.
std::uint64_t fastest_step_us(std::span<const SampleReport> reports);

}  // namespace pccl::train
