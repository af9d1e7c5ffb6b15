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
    passes_.begin_at(account_);
}

void EpochShare::add_slots(std::size_t newcomers, std::optional<std::size_t> own, std::uint64_t seed, std::uint64_t shuffle) {
    if (own) {
        slot_ = account_.slots() + *own;
        queue_ = {};
        shards_.follow({});
        if (passes_.own.step_batches != 0) shards_.end_pass();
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
    if (!slot_ || !has_passed() || epoch < epoch_at(passed_).number) return out;
    const std::uint64_t limit = passes_.limit(account_);
    std::uint64_t skipped = queue_.taken, left = std::min(most, queue_.kept - queue_.taken);
    for (const SampleRange &range : account_.queue(*slot_)) {
        const std::uint64_t count = std::min(left, less_or_zero(range.count, skipped));
        const std::uint64_t existing = std::min(count, less_or_zero(limit, range.first + skipped));
        if (existing != 0) out.push_back({range.first + skipped, existing});
        if (existing != count) break;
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
    if (shards_.is_waiting()) {
        if (passes_.own.step_batches == 0 || account_.shards().has_free() || end_of(last_step) == queue_.taken) return;
        shards_.end_step(last_step);
        queue_.steps.emplace_back(last_step, queue_.used = queue_.taken);
        return;
    }
    queue_.used = queue_.taken;
    if (last_step_samples_ == 0 && !accumulation_)
        step_samples_ = std::max(step_samples_, 2 * since_step_);  // its first step needs more
    if (others_work() || end_of(last_step) == queue_.taken || queue_.taken < queue_.kept) return;
    queue_.steps.emplace_back(last_step, queue_.taken);
}

/// The next reader of a shard repeats the void steps only if the passes are epochs. Other programs cannot go back in a shard.
void EpochShare::forfeit() {
    queue_.lost = queue_.used = queue_.taken;
    if (passes_.own.step_batches != 0) shards_.forfeit();
}

bool EpochShare::holds_up_pass() const {
    return slot_ && passes_.own.step_batches != 0 && account_.shards().is_outrun(*slot_) &&
           !account_.shards().loans(*slot_).empty();
}

/// Forgets the last `samples` that the program has taken.
void EpochShare::take_back(std::uint64_t samples) {
    queue_.taken -= samples;
    since_step_ = less_or_zero(since_step_, samples);
    queue_.used = std::min(queue_.used, queue_.taken);
    queue_.lost = std::min(queue_.lost, queue_.taken);
    for (auto &step : queue_.steps)
        step.second = std::min(step.second, queue_.taken);
}

void EpochShare::note_extent(std::uint64_t extent, bool has_ended, std::uint64_t probe) {
    if (!slot_ || !has_passed()) return;
    passes_.own = {passes_.own.step_batches, extent, has_ended, probe};
    if (!has_ended) return;
    const SampleAccount::Ranges &queue = account_.queue(*slot_);
    take_back(samples_beyond(queue, queue_.taken, extent) - samples_beyond(queue, queue_.used, extent));
}

/// A program whose passes are epochs groups its shards itself. A run of 2.8.0 has lent single files.
ShardList EpochShare::lent_as(const ShardList &list) const {
    const bool stays = list.count <= FileGroups::kGroups || passes_.own.step_batches != 0 || list == account_.shards().list();
    return stays ? list : FileGroups(list).list();
}

/// A program that has not passed the end of the last pass would name that one's shards.
ShardLedger::Loans EpochShare::open_shards(const ShardList &list, std::uint64_t wanted) {
    if (passes_.own.step_batches != 0 && !has_passed()) return {};
    groups_ = lent_as(list) == list ? std::nullopt : std::optional(FileGroups(list));
    ShardLedger::Loans open = shards_.open(lent_as(list), slot_ ? account_.shards().loans(*slot_) : ShardLedger::Loans{}, wanted);
    if (groups_) std::ranges::transform(open, open.begin(), [&](const ShardLoan &group) { return groups_->file_of(group); });
    return open;
}

void EpochShare::note_shard(std::uint64_t place, std::uint64_t position, bool is_read, std::uint64_t last_step) {
    if (groups_ && !is_read) return;
    const ShardLoan now = groups_ ? groups_->group_after(place) : ShardLoan{place, position, is_read};
    shards_.note(now.place, now.position, now.is_read, since_step_ == 0 ? std::optional(last_step) : std::nullopt);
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
    // A guess must not pass the unknown end of a stream.
    const std::uint64_t bound = std::max({passes_.horizon(account_), before, least_position_, fleet_used_ + own});
    return std::max(account_.begin(), std::min({guess, bound, less_or_zero(account_.end(), 1)}));
}

// ---- The averages

/// A member that was too slow for a whole epoch could never show that it has become faster, so its time halves with each.
SampleReport EpochShare::report(std::uint64_t whole_step, std::uint64_t step_us, std::uint64_t update_us, StepTraits traits) {
    trained_at_report_ = trained_;
    SampleReport own{step_samples_, step_us, queue_.lost, end_of(whole_step), queue_.used, queue_.kept};
    if (accumulation_) accumulation_->add_to(own, update_us, traits);
    if (!has_begun_epoch_) own.step_us >>= idle_epochs_;
    if (shards_.is_starved()) own.step_us = SampleReport::kNeverUs;
    if (holds_up_pass()) shards_.give_up();
    if (slot_)
        own.shards = shards_.report(account_.shards().loans(*slot_), whole_step, account_.shards().is_scarce(), steps_ahead_);
    own.shards.step_us = step_us;
    own.pass = passes_.own;
    if (shards_.is_waiting() && queue_.taken > queue_.used && queue_.kept <= fewest_kept())
        own.shards.need = ShardReport::Need::waits_with_samples;
    own.first_batches = first_batches;
    return own;
}

SampleAccount::Deal EpochShare::follow(Round round) {
    division_ = divide_accumulation(round.reports, round.length, round.scales_rate);
    const SampleAccount::Ranges queue = slot_ ? account_.queue(*slot_) : SampleAccount::Ranges{};
    const bool had_shards = account_.shards().list().count != 0;
    steps_ahead_ = round.steps_ahead;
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
    passes_.follow(account_, round.reports, *slot_);
    slot_ = slot;
    const bool has_ended_pass = had_shards && account_.shards().list().count == 0;
    if (has_ended_pass) shards_.end_pass();
    if (has_ended_pass || (deal.ends_epoch && account_.passes() != 0)) take_back(queue_.taken);
    if (account_.is_cut()) take_back(samples_beyond(queue, queue_.taken, account_.end()));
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
