// See train/epochs/epoch_share.h.
#include "train/epochs/epoch_share.h"

#include <algorithm>
#include <utility>

namespace pccl::train {
namespace {

constexpr unsigned kMostIdleEpochs = 16;

std::uint64_t less_or_zero(std::uint64_t value, std::uint64_t by) { return value - std::min(value, by); }

}  // namespace

/// An equal account stays, because it also knows the failures of the members.
void EpochShare::adopt(const SampleAccount &account) {
    if (account.slots() == account_.slots() && account.pack() == account_.pack()) return;
    leave();
    account_ = account;
}

void EpochShare::add_slots(std::size_t newcomers, std::optional<std::size_t> own, std::uint64_t seed, std::uint64_t shuffle) {
    if (own) {
        slot_ = account_.slots() + *own;
        queue_ = {};
        shards_.follow({});
        passed_ = account_.begin();
        fleet_used_ = account_.end();
        least_position_ = 0;
    }
    if (newcomers != 0) account_.add_slots(newcomers);
    account_.set_order(seed, shuffle);
}

// ---- The program

void EpochShare::state_accumulation(std::uint64_t batches) {
    stated_batches_ = batches;
    step_samples_ = accumulation_.emplace(batches, step_samples_).open_samples();
}

std::uint64_t EpochShare::step_batches() const {
    if (!accumulation_) return stated_batches_;
    return since_step_ != 0 ? accumulation_->open() : accumulation_->planned();
}

/// A program is in a later epoch than its run if that has gone back to a checkpoint.
SampleAccount::Ranges EpochShare::upcoming(std::uint64_t epoch, std::uint64_t most) const {
    SampleAccount::Ranges out;
    if (!slot_ || !has_passed() || epoch < passed_ / account_.data().samples) return out;
    std::uint64_t skipped = queue_.taken, left = std::min(most, queue_.kept - queue_.taken);
    for (const SampleRange &range : account_.queue(*slot_)) {
        const std::uint64_t count = std::min(left, less_or_zero(range.count, skipped));
        if (count != 0) out.push_back({range.first + skipped, count});
        left -= count;
        skipped = less_or_zero(skipped, range.count);
    }
    return out;
}

SampleAccount::Ranges EpochShare::take(std::uint64_t epoch, std::uint64_t most) {
    SampleAccount::Ranges ranges = upcoming(epoch, most);
    if (accumulation_ && since_step_ == 0) {
        accumulation_->begin_step();
        step_samples_ = accumulation_->open_samples();
    }
    queue_.taken += samples_in(ranges);
    since_step_ += samples_in(ranges);
    has_begun_epoch_ |= !ranges.empty();
    return ranges;
}

double EpochShare::end_divided_step(double step_s) {
    if (!accumulation_ || since_step_ == 0) return 1.0;
    const double factor = accumulation_->end_step(since_step_, step_s, update_s);
    if (accumulation_->is_ignored()) accumulation_.reset();
    return factor;
}

/// The size of a step changes only if two in a row agree, because the last of an epoch can be short.
std::uint64_t EpochShare::step(std::uint64_t number) {
    shards_.end_step(number);
    const std::uint64_t samples = std::exchange(since_step_, 0);
    if (samples == 0) return 0;
    const std::uint64_t last = std::exchange(last_step_samples_, samples);
    const bool is_usual = queue_.taken < queue_.kept ? last == 0 || samples == last : last == 0 && samples > step_samples_;
    if (is_usual && !accumulation_) step_samples_ = samples;
    queue_.steps.emplace_back(number, queue_.used = queue_.taken);
    trained_ += samples;
    return samples;
}

/// The last batches of an epoch can be too few for a step. As on one machine, the program drops them or keeps their gradients.
void EpochShare::wait(std::uint64_t last_step) {
    if (shards_.is_waiting()) return;
    queue_.used = queue_.taken;
    if (last_step_samples_ == 0 && !accumulation_)
        step_samples_ = std::max(step_samples_, 2 * since_step_);  // its first step needs more
    if (others_work() || end_of(last_step) == queue_.taken || queue_.taken < queue_.kept) return;
    queue_.steps.emplace_back(last_step, queue_.taken);
}

ShardLedger::Loans EpochShare::open_shards(const ShardList &list, std::uint64_t wanted) {
    return shards_.open(list, slot_ ? account_.shards().loans(*slot_) : ShardLedger::Loans{}, wanted);
}

void EpochShare::note_shard(std::uint64_t place, std::uint64_t position, bool is_read, std::uint64_t last_step) {
    shards_.note(place, position, is_read, since_step_ == 0 ? std::optional(last_step) : std::nullopt);
}

void EpochShare::begin_shard_wait(bool returns_samples) {
    if (returns_samples && since_step_ != 0) {
        queue_.taken = queue_.used;
        since_step_ = 0;
        shards_.end_step(queue_.steps.empty() ? 0 : queue_.steps.back().first);
    }
    shards_.set_waiting(true);
}

/// A step that accumulates gradients keeps the rest of its batches.
std::uint64_t EpochShare::fewest_kept() const {
    return queue_.taken + (queue_.taken > queue_.used ? less_or_zero(step_samples_, since_step_) : 0);
}

std::uint64_t EpochShare::end_of(std::uint64_t step) const {
    const auto after = std::ranges::upper_bound(queue_.steps, std::pair(step, std::uint64_t{UINT64_MAX}));
    return after == queue_.steps.begin() ? 0 : std::prev(after)->second;
}

std::uint64_t EpochShare::pass(std::uint64_t end) {
    idle_epochs_ = std::exchange(has_begun_epoch_, false) ? 0 : std::min(idle_epochs_ + 1, kMostIdleEpochs);
    since_step_ = 0;
    return passed_ = end;
}

/// The others' work since the last round is a guess, which twice the gain of that round limits.
std::uint64_t EpochShare::position(std::uint64_t before, bool passes) {
    const std::uint64_t stepped = trained_ - std::exchange(trained_at_position_, trained_);
    if (!slot_ || !(passes || has_passed())) return before;
    if (!has_passed()) return pass(account_.begin());
    const std::uint64_t own = trained_ - trained_at_round_;
    const double others = std::min(static_cast<double>(own) * others_per_own_, 2.0 * static_cast<double>(fleet_gain_));
    const std::uint64_t guess =
        std::max({before + stepped, least_position_, fleet_used_ + own + static_cast<std::uint64_t>(others)});
    return std::max(account_.begin(), std::min(guess, less_or_zero(account_.end(), 1)));
}

// ---- The averages

/// A member that was too slow for a whole epoch could never show that it has become faster, so its time halves with each.
SampleReport EpochShare::report(std::uint64_t whole_step, std::uint64_t step_us, std::uint64_t update_us, StepTraits traits) {
    trained_at_report_ = trained_;
    SampleReport own{step_samples_, step_us, queue_.lost, end_of(whole_step), queue_.used, queue_.kept};
    if (accumulation_) accumulation_->add_to(own, update_us, traits);
    if (!has_begun_epoch_) own.step_us >>= idle_epochs_;
    if (shards_.is_starved()) own.step_us = SampleReport::kNeverUs;
    if (slot_) own.shards = shards_.report(account_.shards().loans(*slot_), whole_step, account_.shards().is_scarce());
    if (shards_.is_waiting() && queue_.taken > queue_.used && queue_.kept <= fewest_kept())
        own.shards.need = ShardReport::Need::waits_with_samples;
    own.first_batches = first_batches;
    return own;
}

SampleAccount::Deal EpochShare::follow(Round round) {
    division_ = divide_accumulation(round.reports, round.length, round.scales_rate);
    SampleAccount::Deal deal = account_.follow(round.reports, round.length, round.steps_ahead);
    account_.clock = round.clock;
    longest_length_ = round.length;
    if (!slot_ || !round.reports[*slot_].is_present()) {
        leave();
        return deal;
    }
    const SampleReport own = round.reports[*slot_];
    const auto slot =
        static_cast<std::size_t>(std::ranges::count_if(std::span(round.reports).first(*slot_), &SampleReport::is_present));
    repeats_batches_ = own.first_batches != 0 && std::ranges::count(std::span(round.reports).first(*slot_), own.first_batches,
                                                                    &SampleReport::first_batches) != 0;
    slot_ = slot;
    shards_.follow(account_.shards().loans(slot));
    if (accumulation_) accumulation_->follow(own.accumulation.batches);
    const std::uint64_t settled = std::max(own.lost, own.whole);
    std::erase_if(queue_.steps, [&](const auto &step) { return step.second <= settled; });
    for (auto &step : queue_.steps)
        step.second -= settled;
    for (std::uint64_t *count : {&queue_.lost, &queue_.used, &queue_.taken})
        *count = less_or_zero(*count, settled);
    const std::uint64_t dealt = samples_in(account_.queue(slot));
    queue_.kept = std::min(dealt, std::max(deal.quotas[slot], fewest_kept()));
    others_unused_ = less_or_zero(deal.unused, less_or_zero(dealt, less_or_zero(own.used, settled)));
    measure(round, own, deal);
    return deal;
}

/// An average is about as long as the way of the member with the most samples, so the power counts in such members.
void EpochShare::scale_rate(const Round &round, double power) {
    rate_scale_ = {account_.rate_gain, round.scales_rate ? power : 1.0,
                   static_cast<double>(fleet_used_) / static_cast<double>(std::max<std::uint64_t>(round.length, 1)),
                   division_.divisor(), division_.is_adaptive};
    rate_scale_.follow(round.rate_change);
    account_.rate_gain = rate_scale_.gain;
}

void EpochShare::measure(const Round &round, const SampleReport &own, const SampleAccount::Deal &deal) {
    const auto fastest_us = static_cast<double>(fastest_step_us(round.reports));
    const auto per_step = [&](const SampleReport &one) {
        return static_cast<double>(one.step_samples) * (one.step_us != 0 ? fastest_us / static_cast<double>(one.step_us) : 1.0);
    };
    fleet_per_step_ = 0.0;
    others_step_samples_ = 0;
    double most_per_step = 0.0;
    for (const SampleReport &one : round.reports) {
        fleet_per_step_ += per_step(one);
        most_per_step = std::max(most_per_step, per_step(one));
        others_step_samples_ += one.step_samples;
    }
    others_step_samples_ -= own.step_samples;
    others_per_own_ = fleet_per_step_ / per_step(own) - 1.0;
    const std::uint64_t used = account_.end() - deal.unused;
    fleet_gain_ = less_or_zero(used, std::exchange(fleet_used_, used));
    trained_at_round_ = trained_at_report_;
    least_position_ = std::max(least_position_, round.position);
    scale_rate(round, fleet_per_step_ / most_per_step);
}

std::uint64_t EpochShare::strikes() const {
    if (!slot_ || account_.queue(*slot_).empty()) return 0;
    return std::ranges::max(account_.queue(*slot_), {}, &SampleRange::strikes).strikes;
}

std::uint64_t EpochShare::final_clock(std::uint64_t length) const {
    return account_.clock + 1 +
           static_cast<std::uint64_t>(static_cast<double>(less_or_zero(length, fleet_used_)) / fleet_per_step_);
}

}  // namespace pccl::train
