// See train/epochs/sample_account.h.
//
// The packed words are: samples, length, seed, begin, end, clock, slots, ranges. Each range follows as two words: its first
// place, and its count in 40 bits below its strikes in 4 bits and its slot, counted from 1. A free range has slot 0.
// From 2.5.0 on, the highest byte of the word `slots` has Data::shuffle, and the four bytes below it have `rate_gain`.
// From 2.9.0 on, bit 16 of the word `ranges` has `is_cut`, and the bits above it have `passes`.
// The words of the ShardLedger follow.
#include "train/epochs/sample_account.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "base/assert.h"

namespace pccl::train {
namespace {

using Ranges = SampleAccount::Ranges;

constexpr std::size_t kAccountHead = 8;
constexpr unsigned kStrikesShift = 40, kSlotShift = 44, kGainShift = 24, kShuffleShift = 56;
constexpr unsigned kCutShift = 16;
constexpr unsigned kPassesShift = 17;
constexpr std::uint64_t kMostSlots = 1U << 16U;

void append_range(Ranges &to, const SampleRange &range) {
    if (!to.empty() && to.back().first + to.back().count == range.first && to.back().strikes == range.strikes)
        to.back().count += range.count;
    else
        to.push_back(range);
}

/// Removes up to `count` samples from the head.
Ranges cut_head(Ranges &from, std::uint64_t count) {
    Ranges head;
    while (count != 0 && !from.empty()) {
        SampleRange &range = from.front();
        const std::uint64_t part = std::min(count, range.count);
        head.push_back({range.first, part, range.strikes});
        count -= part;
        range.first += part;
        if ((range.count -= part) == 0) from.pop_front();
    }
    return head;
}

/// Divides the samples into whole steps, so that the last of them ends as soon as possible. One step can be short.
std::vector<std::uint64_t> fair_shares(std::span<const SampleReport> members, std::uint64_t samples) {
    const std::uint64_t fastest_us = fastest_step_us(members);
    const auto made_in = [&](const SampleReport &one, std::uint64_t us) -> std::uint64_t {
        if (!one.is_present()) return 0;
        return std::min(us / (one.step_us != 0 ? one.step_us : fastest_us), samples / one.step_samples + 1) * one.step_samples;
    };
    const auto all_in = [&](std::uint64_t us) {
        return std::transform_reduce(members.begin(), members.end(), std::uint64_t{0}, std::plus(),
                                     [&](const SampleReport &one) { return made_in(one, us); });
    };
    std::uint64_t too_short_us = 0;
    for (std::uint64_t bit = SampleAccount::kMostPlaces; bit != 0; bit >>= 1U) {
        if (all_in(too_short_us | bit) < samples) too_short_us |= bit;
    }
    std::uint64_t rest = samples - all_in(too_short_us);
    std::vector<std::uint64_t> shares;
    for (const SampleReport &one : members) {
        const std::uint64_t share = made_in(one, too_short_us), last = std::min(rest, made_in(one, too_short_us + 1) - share);
        shares.push_back(share + last);
        rest -= last;
    }
    return shares;
}

}  // namespace

std::uint64_t samples_in(const Ranges &ranges) {
    std::uint64_t samples = 0;
    for (const SampleRange &range : ranges)
        samples += range.count;
    return samples;
}

std::uint64_t samples_beyond(const Ranges &ranges, std::uint64_t count, std::uint64_t end) {
    std::uint64_t beyond = 0;
    for (const SampleRange &range : ranges) {
        const std::uint64_t part = std::min(count, range.count);
        beyond += range.first + part - std::clamp(end, range.first, range.first + part);
        count -= part;
    }
    return beyond;
}

std::uint64_t fastest_step_us(std::span<const SampleReport> reports) {
    std::uint64_t fastest = UINT64_MAX;
    for (const SampleReport &one : reports) {
        if (one.is_present() && one.step_us != 0) fastest = std::min(fastest, one.step_us);
    }
    return fastest == UINT64_MAX ? 1 : fastest;
}

bool are_streams_compared(std::span<const SampleReport> reports) {
    return std::ranges::none_of(reports, [](const SampleReport &one) { return one.pass.extent != 0 && one.pass.probe == 0; });
}

std::uint64_t SampleAccount::done() const {
    std::uint64_t open = samples_in(free_);
    for (const Slot &slot : slots_)
        open += samples_in(slot.queue);
    return end_ - open;
}

/// Newcomers do not receive the failures.
void SampleAccount::add_slots(std::size_t count) {
    slots_.resize(slots_.size() + count);
    shards_.set_slots(slots_.size());
    forget_failures();
}

void SampleAccount::forget_failures() {
    for (Slot &slot : slots_)
        slot.failures = 0;
}

std::uint64_t SampleAccount::fewest_failures() const {
    return slots_.empty() ? 0 : std::ranges::min_element(slots_, {}, &Slot::failures)->failures;
}

SampleAccount::Deal SampleAccount::follow(std::span<const SampleReport> reports, std::uint64_t length, std::uint64_t steps) {
    PCCL_ASSERT(reports.size() == slots_.size());
    Deal deal;
    std::vector<Slot> staying;
    std::vector<SampleReport> present;
    std::vector<const ShardReport *> of_shards;
    std::uint64_t step_batches = 0;
    const std::uint64_t fewest = fewest_failures();
    for (std::size_t i = 0; i < slots_.size(); ++i) {
        SampleReport report = reports[i].is_present() ? reports[i] : SampleReport{};
        settle(slots_[i], report, slots_[i].failures == fewest, deal);
        of_shards.push_back(report.is_present() ? &reports[i].shards : nullptr);
        if (!report.is_present()) continue;
        staying.push_back(std::move(slots_[i]));
        present.push_back(report);
        step_batches = std::max(step_batches, std::min(report.pass.step_batches, Accumulation::kMostBatches));
    }
    slots_ = std::move(staying);
    shards_.settle(of_shards);
    if (step_batches != 0) find_end_of_pass(present);
    tidy_free();
    if (done() == end_) {
        deal.ends_epoch = begin_ != end_;
        if (std::exchange(is_cut_, false) && deal.ends_epoch) {
            // The short last step of a pass counts as a whole one.
            const std::uint64_t step = std::max<std::uint64_t>(step_batches, 1);
            end_ = std::max(end_, std::min(length, (end_ + step - 1) / step * step));
            ++passes_;
        }
        begin_ = end_;
        forget_failures();
    }
    const std::uint64_t end = std::min({length, kMostPlaces, (begin_ / data_.samples + 1) * data_.samples});
    if (end > end_ && !is_cut_) {
        append_range(free_, {end_, end - end_});
        end_ = end;
    }
    deal_out(present, steps, deal);
    lend_shards(present, deal, step_batches == 0);
    return deal;
}

/// Removes all samples from the index `end` on that are not done.
void SampleAccount::cut_at(std::uint64_t end, std::span<SampleReport> present) {
    const auto cut = [end](Ranges &ranges) {
        std::erase_if(ranges, [end](const SampleRange &range) { return range.first >= end; });
        for (SampleRange &range : ranges)
            range.count = std::min(range.count, end - range.first);
    };
    cut(free_);
    for (std::size_t i = 0; i < slots_.size(); ++i) {
        present[i].used -= samples_beyond(slots_[i].queue, present[i].used, end);
        cut(slots_[i].queue);
        present[i].kept = samples_in(slots_[i].queue);
    }
    is_cut_ = true;
}

/// With shards, an index stands for any batch, so the pass has as many as are done. By position, it has those of the longest
/// stream, unless the members can compare their streams: a shorter one is then a mistake.
void SampleAccount::find_end_of_pass(std::span<SampleReport> present) {
    if (shards_.has_ended_pass()) {
        const std::uint64_t end = done();
        cut_at(0, present);
        end_ = end;
        shards_ = {};
        shards_.set_slots(slots_.size());
        return;
    }
    std::uint64_t extent = 0;
    for (const SampleReport &one : present)
        extent = std::max(extent, one.pass.extent);
    const bool are_compared = are_streams_compared(present);
    const auto ends = [&](const SampleReport &one) { return one.pass.has_ended && (one.pass.extent == extent || !are_compared); };
    if (is_cut_ || extent <= begin_ || extent > end_ || std::ranges::none_of(present, ends)) return;
    cut_at(extent, present);
    end_ = extent;
}

/// `present` has the settled reports of the members that stay. The run is stuck if, after the `deal`, its only unused samples are
/// with broken members, or with members that wait for a shard and cannot pass those samples on.
void SampleAccount::lend_shards(std::span<SampleReport> present, const Deal &deal, bool begins_passes) {
    using Need = ShardReport::Need;
    const std::uint64_t broken_from = fewest_failures() + kMostFailures;
    bool is_stuck = true;
    for (std::size_t i = 0; i < present.size(); ++i) {
        SampleReport &one = present[i];
        const std::uint64_t dealt = samples_in(slots_[i].queue);
        const bool has_only_its_step = one.shards.need == Need::waits_with_samples && dealt == one.kept;
        const bool has_no_relief = one.step_us == SampleReport::kNeverUs && deal.quotas[i] >= dealt;
        const bool must_train = one.shards.need != Need::none && dealt != one.used && (has_only_its_step || has_no_relief);
        if (one.shards.need != Need::none) one.shards.need = must_train ? Need::waits_with_samples : Need::waits;
        is_stuck &= must_train || dealt == one.used || slots_[i].failures >= broken_from;
    }
    std::vector<const ShardReport *> of_slots;
    for (const SampleReport &one : present)
        of_slots.push_back(&one.shards);
    shards_.lend(of_slots, is_stuck, begins_passes);
}

/// Afterwards `used` and `kept` count from the new head. Only a member that is as sound as any other blames the samples.
void SampleAccount::settle(Slot &slot, SampleReport &report, bool is_sound, Deal &deal) {
    Ranges kept = cut_head(slot.queue, report.kept);
    free_.insert(free_.end(), slot.queue.begin(), slot.queue.end());
    for (SampleRange range : cut_head(kept, report.lost)) {
        if (is_sound && ++range.strikes == kMostStrikes) {
            if (deal.given_up == 0) deal.first_given_up = range.first % data_.samples;
            deal.given_up += range.count;
        } else {
            free_.push_back(range);
        }
    }
    const std::uint64_t settled = std::max(report.lost, report.whole);
    cut_head(kept, settled - report.lost);
    slot = {std::move(kept), report.whole > report.lost ? 0 : slot.failures + (report.lost != 0 ? 1 : 0)};
    report.step_samples = std::min(report.step_samples, kMostSamples);
    report.kept = samples_in(slot.queue);
    report.used = std::min(report.kept, report.used - std::min(report.used, settled));
}

void SampleAccount::tidy_free() {
    std::ranges::sort(free_, {}, &SampleRange::first);
    Ranges joined;
    for (const SampleRange &range : free_)
        append_range(joined, range);
    free_ = std::move(joined);
}

/// A queue is filled when it is half empty, so that it has few ranges. Near the end of an epoch it follows the fair share.
void SampleAccount::deal_out(std::span<const SampleReport> reports, std::uint64_t steps, Deal &deal) {
    std::vector<SampleReport> sound(reports.begin(), reports.end());
    const std::uint64_t broken_from = fewest_failures() + kMostFailures;
    std::uint64_t free = deal.unused = samples_in(free_);
    for (std::size_t i = 0; i < slots_.size(); ++i) {
        deal.unused += reports[i].kept - reports[i].used;
        if (slots_[i].failures >= broken_from) sound[i] = {};
    }
    const std::vector<std::uint64_t> shares = fair_shares(sound, deal.unused);
    for (std::size_t i = 0; i < slots_.size(); ++i) {
        const std::uint64_t step = reports[i].step_samples, held = reports[i].kept - reports[i].used;
        const std::uint64_t ahead = std::min(steps, kMostSamples / step) * step;
        // A broken member gets single steps, with which it can recover, while the epoch is far from its end.
        std::uint64_t share = sound[i].is_present() ? shares[i] : free > ahead && reports[i].used == 0 ? step : 0;
        // A short step can move to another member, but no whole one is cut for it.
        const bool cuts = share % step != held % step && (share < held || share % step != (held + free) % step);
        if (cuts) share = (share + step - 1) / step * step;
        std::uint64_t wanted = std::min(share, ahead);
        if (wanted > held + free) wanted = (held + free) / step * step;
        for (const SampleRange &range : cut_head(free_, wanted > held && held <= ahead / 2 ? wanted - held : 0))
            append_range(slots_[i].queue, range);
        const std::uint64_t dealt = samples_in(slots_[i].queue);
        free -= dealt - reports[i].kept;
        const bool has_too_many = held > share + (held % step == 0 ? share / 8 : 0);  // noise must not move ranges back and forth
        deal.quotas.push_back(has_too_many ? reports[i].used + share : dealt);
    }
}

std::string SampleAccount::flaw() const {
    if (data_.samples == 0 || data_.samples > kMostSamples || std::max({end_, data_.seed, clock}) > kMostPlaces)
        return "a number is outside its limits";
    if (passes_ > std::min(begin_, kMostSamples)) return "it has more passes than samples";
    if (end_ < begin_ || end_ > (begin_ / data_.samples + 1) * data_.samples) return "the places are not of one epoch";
    Ranges all = free_;
    for (const Slot &slot : slots_)
        all.insert(all.end(), slot.queue.begin(), slot.queue.end());
    std::ranges::sort(all, {}, &SampleRange::first);
    std::uint64_t next = begin_;
    for (const SampleRange &range : all) {
        if (range.first < next) return "place " + std::to_string(range.first) + " is dealt twice";
        if (range.count == 0 || range.first >= end_ || range.count > end_ - range.first || range.strikes >= kMostStrikes)
            return "the range at place " + std::to_string(range.first) + " is invalid";
        next = range.first + range.count;
    }
    return "";
}

/// An account with more ranges than fit has one free range from its first open place on. So it repeats samples, and skips none.
std::vector<std::uint64_t> SampleAccount::pack() const {
    std::vector<std::uint64_t> words{data_.samples, data_.length, data_.seed, begin_, end_, clock, slots_.size(), 0};
    std::uint64_t first_open = end_;
    for (std::uint64_t slot = 0; slot <= slots_.size(); ++slot) {
        for (const SampleRange &range : slot == 0 ? free_ : slots_[slot - 1].queue) {
            words.push_back(range.first);
            words.push_back(range.count | range.strikes << kStrikesShift | slot << kSlotShift);
            first_open = std::min(first_open, range.first);
        }
    }
    std::vector<std::uint64_t> of_shards;
    shards_.pack(of_shards, true);
    if (words.size() + of_shards.size() > kMostWords) {
        words = {data_.samples, data_.length, data_.seed, begin_, end_, clock, 0, 0, first_open, end_ - first_open};
        if (first_open == end_) words.resize(kAccountHead);
        of_shards.clear();
        shards_.pack(of_shards, false);
    }
    words[6] |= data_.shuffle << kShuffleShift | rate_gain << kGainShift;
    words[kAccountHead - 1] = (words.size() - kAccountHead) / 2 | std::uint64_t{is_cut_} << kCutShift | passes_ << kPassesShift;
    words.insert(words.end(), of_shards.begin(), of_shards.end());
    return words;
}

std::optional<SampleAccount> SampleAccount::unpack(std::span<const std::uint64_t> words) {
    if (words.size() < kAccountHead) return std::nullopt;
    const std::uint64_t ranges = words[7] % (std::uint64_t{1} << kCutShift);
    if (ranges > (words.size() - kAccountHead) / 2) return std::nullopt;
    const std::uint64_t slots = words[6] % (std::uint64_t{1} << kGainShift);
    if (slots > kMostSlots) return std::nullopt;
    SampleAccount account({words[0], words[1], words[2], words[6] >> kShuffleShift}, words[3]);
    account.end_ = words[4];
    account.is_cut_ = (words[7] >> kCutShift & 1U) != 0;
    account.passes_ = words[7] >> kPassesShift;
    account.clock = words[5];
    account.rate_gain = words[6] >> kGainShift & UINT32_MAX;
    account.slots_.resize(slots);
    for (std::size_t at = kAccountHead; at < kAccountHead + 2 * ranges; at += 2) {
        const std::uint64_t word = words[at + 1], slot = word >> kSlotShift;
        if (slot > account.slots()) return std::nullopt;
        Ranges &to = slot == 0 ? account.free_ : account.slots_[slot - 1].queue;
        to.push_back({words[at], word & kMostSamples, word >> kStrikesShift & 15U});
    }
    auto shards = ShardLedger::unpack(words.subspan(kAccountHead + 2 * ranges), slots);
    if (!shards || !account.flaw().empty()) return std::nullopt;
    account.shards_ = std::move(*shards);
    return account;
}

}  // namespace pccl::train
