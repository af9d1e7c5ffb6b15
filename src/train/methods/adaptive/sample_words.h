// Encodes the members' SampleReports as 64-bit words. Each member writes its own, and all get the element-wise maxima. Pure.
#pragma once

#include "train/epochs/epoch_share.h"

namespace pccl::train::sample_words {

/// The indices of the words that precede the reports. kAttacher is a member whose buffers accompany the model at the end of the
/// epoch. kKeepsRate is 1 if any member does not scale its learning rate, and kLossRises is 1 if any has a rising loss. kLength
/// and kPosition are the fields of EpochShare::Round.
enum Head : std::size_t { kLength, kPosition, kAttacher, kKeepsRate, kLossRises, kHead };
/// The indices of the words within one member's report. The marks of all members' shards follow the last report.
enum OfSlot : std::size_t {
    kStepSamples,
    kStepUs,
    kLost,
    kWhole,
    kUsed,
    kKept,
    kAccumulation,
    kShards,
    kShardsKey,
    kShardsWish,
    kShardsStepUs,
    kFirstBatches,
    kPassStep,
    kPassExtent,
    kPassProbe,
    kPerSlot
};

/// Returns the index of a word of the report of the member in `slot`.
constexpr std::size_t place_of(std::size_t slot, std::size_t word = 0) { return kHead + slot * kPerSlot + word; }

/// Packs an Accumulation into one word.
inline std::uint64_t word_of(const Accumulation &a) {
    return a.stated | a.batches << 16U | a.update_share << 32U | a.fewest << 42U | std::uint64_t{a.is_adaptive} << 58U;
}
/// Unpacks the result of word_of(). It clamps the fields, so any word gives a valid accumulation.
inline Accumulation accumulation_in(std::uint64_t word) {
    const std::uint64_t stated = std::max<std::uint64_t>(1, word & Accumulation::kMostBatches);
    return {stated, std::clamp<std::uint64_t>(word >> 16U & Accumulation::kMostBatches, 1, stated),
            (word >> 32U) % Accumulation::kWholeStep,
            std::clamp<std::uint64_t>(word >> 42U & Accumulation::kMostBatches, 1, stated), (word >> 58U) != 0};
}

/// Returns the index of the first mark of the member in `slot`. For the number of slots, that is the number of all words.
inline std::size_t marks_of(const SampleAccount &account, std::size_t slot) {
    std::size_t at = place_of(account.slots());
    for (std::size_t earlier = 0; earlier < slot; ++earlier)
        at += account.shards().loans(earlier).size();
    return at;
}

/// A wish has ShardReport::need in its lowest bits, and `wanted` above them.
constexpr unsigned kWantedShift = 2;

inline void put(std::span<std::uint64_t> words, const SampleAccount &account, std::size_t slot, const SampleReport &r) {
    std::size_t at = place_of(slot);
    const std::uint64_t wish = r.shards.wanted << kWantedShift | static_cast<std::uint64_t>(r.shards.need);
    const std::uint64_t extent = r.pass.extent << 1U | std::uint64_t{r.pass.has_ended};
    for (const std::uint64_t word :
         {r.step_samples, r.step_us, r.lost, r.whole, r.used, r.kept, word_of(r.accumulation), r.shards.list.count,
          r.shards.list.key, wish, r.shards.step_us, r.first_batches, r.pass.step_batches, extent, r.pass.probe})
        words[at++] = word;
    std::ranges::copy(r.shards.marks, words.subspan(marks_of(account, slot)).begin());
}

/// Returns the reports of `slots` members, without their marks.
inline std::vector<SampleReport> reports_in(std::span<const std::uint64_t> words, std::size_t slots) {
    std::vector<SampleReport> reports;
    for (std::size_t slot = 0; slot < slots; ++slot) {
        const auto w = words.subspan(place_of(slot), kPerSlot);
        const auto need = static_cast<ShardReport::Need>(w[kShardsWish] % (1U << kWantedShift));
        const ShardReport shards{{w[kShards], w[kShardsKey]}, w[kShardsWish] >> kWantedShift, need, {}, w[kShardsStepUs]};
        const PassReport pass{w[kPassStep], w[kPassExtent] >> 1U, (w[kPassExtent] & 1U) != 0, w[kPassProbe]};
        reports.push_back({w[kStepSamples], w[kStepUs], w[kLost], w[kWhole], w[kUsed], w[kKept],
                           accumulation_in(w[kAccumulation]), shards, w[kFirstBatches], pass});
    }
    return reports;
}

inline std::vector<SampleReport> reports_in(std::span<const std::uint64_t> words, const SampleAccount &account) {
    std::vector<SampleReport> reports = reports_in(words, account.slots());
    words = words.subspan(place_of(account.slots()));
    for (std::size_t slot = 0; slot < reports.size(); ++slot) {
        const auto marks = words.first(account.shards().loans(slot).size());
        reports[slot].shards.marks.assign(marks.begin(), marks.end());
        words = words.subspan(marks.size());
    }
    return reports;
}

}  // namespace pccl::train::sample_words
