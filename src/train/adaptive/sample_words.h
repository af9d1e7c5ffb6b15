// The words with which the members' SampleReports travel. Each member writes its own, and all get the maxima. Pure.
#pragma once

#include "train/epochs/epoch_share.h"

namespace pccl::train::sample_words {

/// kAttacher is a member whose buffers accompany the model at the end of the epoch. kKeepsRate is 1 if any does not
/// scale its learning rate, and kLossRises is 1 if any has a rising loss. The others are as in EpochShare::Round.
enum Head : std::size_t { kLength, kPosition, kAttacher, kKeepsRate, kLossRises, kHead };
enum OfSeat : std::size_t { kStepSamples, kStepUs, kLost, kWhole, kUsed, kKept, kPerSeat };

constexpr std::size_t place_of(std::size_t seat, std::size_t word = 0) { return kHead + seat * kPerSeat + word; }

inline void put(std::span<std::uint64_t> words, std::size_t seat, const SampleReport &r) {
    std::size_t at = place_of(seat);
    for (const std::uint64_t word : {r.step_samples, r.step_us, r.lost, r.whole, r.used, r.kept})
        words[at++] = word;
}

inline std::vector<SampleReport> reports_in(std::span<const std::uint64_t> words) {
    std::vector<SampleReport> reports;
    for (auto w = words.subspan(kHead); w.size() >= kPerSeat; w = w.subspan(kPerSeat))
        reports.push_back({w[kStepSamples], w[kStepUs], w[kLost], w[kWhole], w[kUsed], w[kKept]});
    return reports;
}

}  // namespace pccl::train::sample_words
