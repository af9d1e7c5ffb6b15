// One peer's part in shared epochs: its copy of the SampleAccount, and its program's way through its queue. Pure.
//
// Guarantee: the program gets each sample of its queue at most once, and none that it has returned. It gets none of an epoch
// before it has passed the end of the last. The processes of an island make the same calls, and get the same samples.
#pragma once

#include "train/epochs/division.h"
#include "train/epochs/own_accumulation.h"
#include "train/epochs/rate_scale.h"
#include "train/epochs/sample_account.h"

namespace pccl::train {

class EpochShare {
public:
    /// `step_samples` holds until the program has made a step.
    EpochShare(SampleAccount::Data data, std::uint64_t step_samples) : account_(data, 0), step_samples_(step_samples) {}

    const SampleAccount &account() const { return account_; }
    /// The account of a checkpoint or of a synchronization. A member loses its slot if that differs from its own.
    void adopt(const SampleAccount &account);
    std::optional<std::size_t> slot() const { return slot_; }
    /// After each synchronization. `own` is this peer's number among the `newcomers`, if it is one.
    void add_slots(std::size_t newcomers, std::optional<std::size_t> own, std::uint64_t seed, std::uint64_t shuffle);
    void leave() { slot_.reset(); }

    // The program.

    /// Before the first step: a step has this many batches of `step_samples`, and the run can divide them.
    void state_accumulation(std::uint64_t batches);
    /// Empty if the program has stated none, or has ignored the division.
    const std::optional<OwnAccumulation> &accumulation() const { return accumulation_; }
    /// Those of the step that has begun, or of the next one. 0: the program has stated none.
    std::uint64_t step_batches() const;
    /// The time of the optimizer's step.
    double update_s = 0.0;
    StepTraits step_traits;
    /// Up to `most` of the places that take() will give next, unless they are returned first.
    SampleAccount::Ranges upcoming(std::uint64_t epoch, std::uint64_t most) const;
    SampleAccount::Ranges take(std::uint64_t epoch, std::uint64_t most);
    /// The step of this number has trained on all that was taken. Returns how many samples those are.
    std::uint64_t step(std::uint64_t number);
    /// Before step(), with an accumulation(). Returns the factor for `step_s`, the usual time of the steps so far.
    double end_divided_step(double step_s);
    /// The program needs more samples. `last_step` is the number of its last step.
    void wait(std::uint64_t last_step);
    /// The model will not get the steps up to this one, unless it has them.
    void lose(std::uint64_t last_step) { queue_.lost = std::max(queue_.lost, end_of(last_step)); }
    /// The model will get nothing that the program has taken.
    void forfeit() { queue_.lost = queue_.used = queue_.taken; }
    /// At the end of a call. Estimates the samples of the run that have been trained on, from the estimate `before`. It reaches
    /// the end of an epoch only if the program `passes` that, which needs the model of that moment.
    std::uint64_t position(std::uint64_t before, bool passes);
    /// The program has the model of the epoch that ends at this place. Returns the place.
    std::uint64_t pass(std::uint64_t end);
    bool has_passed() const { return passed_ == account_.begin(); }
    bool has_begun_epoch() const { return has_begun_epoch_; }

    // The averages.

    /// `whole_step` is the last step that the model has whole if this contribution counts.
    SampleReport report(std::uint64_t whole_step, std::uint64_t step_us, std::uint64_t update_us = 0, StepTraits traits = {});
    /// The facts that all members get with an average.
    struct Round {
        std::vector<SampleReport> reports;
        std::uint64_t length = 0;    ///< the largest of the members
        std::uint64_t position = 0;  ///< the largest of the programs that evaluate, so that the others evaluate too
        std::uint64_t clock = 0, steps_ahead = 0;
        bool scales_rate = false;  ///< all members ask for that
        std::uint64_t rate_change = RateScale::kNoEvidence;
    };
    SampleAccount::Deal follow(Round round);
    RateScale rate_scale() const { return slot_ ? rate_scale_ : RateScale{}; }
    Division division() const { return slot_ ? division_ : Division{}; }
    /// Round::length of the last round.
    std::uint64_t longest_length() const { return longest_length_; }
    /// Whether other members have samples left to train on.
    bool others_work() const { return others_unused_ != 0; }
    /// Whether they have at most a step each, in which they can hang too.
    bool is_awaited() const { return others_unused_ <= others_step_samples_; }
    /// The most strikes of a range in the queue.
    std::uint64_t strikes() const;
    /// The steps that forfeit() would lose.
    std::uint64_t open_steps() const { return (queue_.taken - queue_.lost + step_samples_ - 1) / step_samples_; }
    /// The SampleAccount::clock at which the run will reach `length`, at the present speeds.
    std::uint64_t final_clock(std::uint64_t length) const;

private:
    /// Counts samples from the head of the slot's queue: lost <= used <= taken <= kept.
    struct Queue {
        std::uint64_t lost = 0, used = 0, taken = 0, kept = 0;
        std::deque<std::pair<std::uint64_t, std::uint64_t>> steps;  ///< the number of each step, and `taken` at it
    };

    std::uint64_t end_of(std::uint64_t step) const;
    void measure(const Round &round, const SampleReport &own, const SampleAccount::Deal &deal);
    void scale_rate(const Round &round, double power);

    SampleAccount account_;
    std::optional<std::size_t> slot_;
    Queue queue_;
    std::uint64_t longest_length_ = 0;
    RateScale rate_scale_;
    Division division_;
    std::optional<OwnAccumulation> accumulation_;
    std::uint64_t stated_batches_ = 0;
    std::uint64_t step_samples_, last_step_samples_ = 0, since_step_ = 0;
    std::uint64_t passed_ = 0;  ///< the first place of the program's epoch
    bool has_begun_epoch_ = false;
    unsigned idle_epochs_ = 0;  ///< in a row, in which it got no sample

    // For the position. All are samples.
    std::uint64_t trained_ = 0, trained_at_report_ = 0, trained_at_round_ = 0, trained_at_position_ = 0;  ///< by this program
    std::uint64_t fleet_used_ = 0, fleet_gain_ = 0;  ///< at the last round, and since the one before
    std::uint64_t least_position_ = 0, others_unused_ = 0, others_step_samples_ = 0;
    double others_per_own_ = 0.0, fleet_per_step_ = 1.0;
};

}  // namespace pccl::train
