// One peer's part in shared epochs: its copy of the SampleAccount, and its program's progress through its queue of samples. Pure.
//
// Guarantee: the program gets each sample of its queue at most once, and none that it has returned. It gets none of an epoch
// before it has passed the end of the last. The processes of an island make the same calls, and get the same samples.
#pragma once

#include "train/epochs/division.h"
#include "train/epochs/file_groups.h"
#include "train/epochs/own_accumulation.h"
#include "train/epochs/pass_share.h"
#include "train/epochs/rate_scale.h"
#include "train/epochs/sample_account.h"
#include "train/epochs/shard_share.h"

namespace pccl::train {

/// Gives one program the samples that the run has assigned to its peer, and tracks which of them have reached the model.
class EpochShare {
public:
    /// `step_samples` is the assumed number of samples in a step until the program has made one.
    EpochShare(SampleAccount::Data data, std::uint64_t step_samples) : account_(data, 0), step_samples_(step_samples) {}

    const SampleAccount &account() const { return account_; }
    /// Takes over the sample assignment of a checkpoint or of a synchronization. A member loses its slot if that differs from its
    /// own copy.
    void adopt(const SampleAccount &account);
    std::optional<std::size_t> slot() const { return slot_; }
    /// Adds a slot for each newcomer, and sets the order of the data. Call it after each synchronization. `own` is this peer's
    /// index among the `newcomers`, if it is one.
    void add_slots(std::size_t newcomers, std::optional<std::size_t> own, std::uint64_t seed, std::uint64_t shuffle);
    void leave() { slot_.reset(); }

    // The following members serve the program's calls.

    /// Declares that a step has this many batches of `step_samples`, which the run can divide. Call it before the first step.
    void state_accumulation(std::uint64_t batches);
    /// Returns the program's gradient accumulation. It is empty if the program has stated none, or has ignored the division.
    const std::optional<OwnAccumulation> &accumulation() const { return accumulation_; }
    /// Returns the number of batches in the step that has begun, or else in the next one. Returns 0 if the program has stated no
    /// accumulation.
    std::uint64_t step_batches() const;
    /// The time of one step of the program's optimizer, as the program has reported it.
    double update_s = 0.0;
    StepTraits step_traits;
    /// Returns up to `most` of the sample indices that take() will give next, unless the peer gives them back to the run first.
    SampleAccount::Ranges upcoming(std::uint64_t epoch, std::uint64_t most) const;
    SampleAccount::Ranges take(std::uint64_t epoch, std::uint64_t most);
    /// Records that step `number` has trained on all samples taken since the last step. Returns how many samples those are.
    std::uint64_t step(std::uint64_t number);
    /// Ends a step of a program that has an accumulation(). Call it before step(). Returns the factor by which the step's number
    /// of batches changes `step_s`, the usual time of the steps so far.
    double end_divided_step(double step_s);
    /// Records that the program waits for more samples. `last_step` is the number of its last step.
    void wait(std::uint64_t last_step);
    /// Marks the samples of the steps up to `last_step` as lost, unless the model has them already.
    void lose(std::uint64_t last_step) { queue_.lost = std::max(queue_.lost, end_of(last_step)); }
    /// Marks all samples that the program has taken as lost, so that the run assigns them again.
    void forfeit();
    /// Returns an estimate of how many samples the whole run has trained on, given the last estimate `before`. Call it at the end
    /// of each call of the program. It reaches the end of an epoch only if `passes` is true, which means that the program has the
    /// model of that moment.
    std::uint64_t position(std::uint64_t before, bool passes);
    /// Records that the program has the model of the epoch that ends at the sample index `end`. Returns `end`.
    std::uint64_t pass(std::uint64_t end);
    bool has_passed() const { return passed_ == account_.begin(); }
    bool has_begun_epoch() const { return has_begun_epoch_; }
    /// Returns the list that the ledger has for a program with these shards.
    ShardList lent_as(const ShardList &list) const;
    /// Returns the unread shards that the program has open, after it has opened up to `wanted` of the peer's loans.
    ShardLedger::Loans open_shards(const ShardList &list, std::uint64_t wanted);
    /// See ShardShare::note(). `last_step` is the number of the program's last step.
    void note_shard(std::uint64_t place, std::uint64_t position, bool is_read, std::uint64_t last_step);
    /// Records that the program waits for a shard. With `returns_samples`, it has not used those that it took since its last
    /// step.
    void begin_shard_wait(bool returns_samples);
    void end_shard_wait() { shards_.set_waiting(false); }
    /// Returns whether the program waits only because the peer has had too few of the free shards.
    bool has_run_dry() const { return shards_.runs_dry_often() && account_.shards().has_free(); }
    /// Makes each pass over the program's stream an epoch. See PassReport::step_batches.
    void end_epochs_with_passes(std::uint64_t step_batches) { passes_.own.step_batches = step_batches; }
    /// Records what the program has read of a stream that is divided by position. If that has ended, the samples beyond its end
    /// that the program has taken go back.
    void note_extent(std::uint64_t extent, bool has_ended, std::uint64_t probe);
    const PassShare &passes() const { return passes_; }
    PassShare::Epoch epoch_at(std::uint64_t index) const { return passes_.epoch_at(account_, index); }
    /// See SampleReport.
    std::uint64_t first_batches = 0;

    // The following members serve the averages.

    /// Returns this member's report for the next average. `whole_step` is the last step that the model will contain completely if
    /// this contribution counts.
    SampleReport report(std::uint64_t whole_step, std::uint64_t step_us, std::uint64_t update_us = 0, StepTraits traits = {});
    /// The facts that all members get with an average.
    struct Round {
        std::vector<SampleReport> reports;
        /// The length of the run in samples: the largest that a member has stated.
        std::uint64_t length = 0;
        /// The largest position() of the programs that evaluate. The other programs advance to it, so that they evaluate too.
        std::uint64_t position = 0;
        /// The step of the fastest member.
        std::uint64_t clock = 0;
        /// The most steps for which a member gets samples in advance.
        std::uint64_t steps_ahead = 0;
        /// Whether all members ask the run to scale the learning rate.
        bool scales_rate = false;
        std::uint64_t rate_change = RateScale::kNoEvidence;
    };
    SampleAccount::Deal follow(Round round);
    RateScale rate_scale() const { return slot_ ? rate_scale_ : RateScale{}; }
    Division division() const { return slot_ ? division_ : Division{}; }
    /// Returns the length of the run in samples, as the members have agreed on it with the last average.
    std::uint64_t longest_length() const { return longest_length_; }
    /// Returns whether other members have samples left to train on.
    bool others_work() const { return others_unused_ != 0; }
    /// Returns whether the end of the epoch waits for this peer: the other members have samples for at most one step each, in
    /// which they can hang too. It also waits for this peer's shards if the others have none.
    bool is_awaited() const { return others_unused_ <= others_step_samples_ || holds_up_pass(); }
    /// Returns whether an earlier member has reported the same first batches as this one, at the last average.
    bool repeats_batches() const { return repeats_batches_; }
    /// Returns the largest SampleRange::strikes (failed attempts to train on a range) in this peer's queue.
    std::uint64_t strikes() const;
    /// Returns the number of steps that forfeit() would lose.
    std::uint64_t open_steps() const { return (queue_.taken - queue_.lost + step_samples_ - 1) / step_samples_; }
    /// Returns the SampleAccount::clock at which the run will have trained on `length` samples, at the present speeds.
    std::uint64_t final_clock(std::uint64_t length) const;

private:
    /// The program's progress, in samples from the head of this peer's queue. Invariant: lost <= used <= taken <= kept.
    struct Queue {
        std::uint64_t lost = 0;
        std::uint64_t used = 0;
        std::uint64_t taken = 0;
        std::uint64_t kept = 0;
        /// Each entry has the number of a step, and the value of `taken` at that step.
        std::deque<std::pair<std::uint64_t, std::uint64_t>> steps;
    };

    std::uint64_t end_of(std::uint64_t step) const;
    std::uint64_t fewest_kept() const;
    bool holds_up_pass() const;
    void take_back(std::uint64_t samples);
    void measure(const Round &round, const SampleReport &own, const SampleAccount::Deal &deal);
    void scale_rate(const Round &round, double power);

    SampleAccount account_;
    std::optional<std::size_t> slot_;
    Queue queue_;
    ShardShare shards_;
    std::optional<FileGroups> groups_;
    PassShare passes_;
    std::uint64_t steps_ahead_ = 0;
    bool repeats_batches_ = false;
    std::uint64_t longest_length_ = 0;
    RateScale rate_scale_;
    Division division_;
    std::optional<OwnAccumulation> accumulation_;
    std::uint64_t stated_batches_ = 0;
    /// The usual number of samples in a step.
    std::uint64_t step_samples_;
    std::uint64_t last_step_samples_ = 0;
    /// The samples that the program has taken since its last step.
    std::uint64_t since_step_ = 0;
    /// The first sample index of the epoch in which the program is.
    std::uint64_t passed_ = 0;
    bool has_begun_epoch_ = false;
    /// The number of consecutive epochs in which the program got no sample.
    unsigned idle_epochs_ = 0;

    // position() estimates from the following fields. The integers count samples.
    /// The samples on which this program has trained. The next three fields are its value at earlier moments.
    std::uint64_t trained_ = 0;
    std::uint64_t trained_at_report_ = 0;
    std::uint64_t trained_at_round_ = 0;
    std::uint64_t trained_at_position_ = 0;
    /// The samples on which all members had trained at the last average.
    std::uint64_t fleet_used_ = 0;
    /// The growth of `fleet_used_` between the last two averages.
    std::uint64_t fleet_gain_ = 0;
    std::uint64_t least_position_ = 0;
    std::uint64_t others_unused_ = 0;
    std::uint64_t others_step_samples_ = 0;
    /// The samples that the other members train on for each sample of this one.
    double others_per_own_ = 0.0;
    /// The samples that all members train on during one step of the fastest.
    double fleet_per_step_ = 1.0;
};

}  // namespace pccl::train
