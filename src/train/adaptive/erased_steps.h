// Keeps the small steps that quantization erases beside large ones, without a buffer for rounding errors.
//
// An element whose average is zero has not moved the model, so each peer can take its own step back among the unsent ones. Those
// add up until they survive the rounding. This concerns only blocks that are mostly zero; in others, the errors cancel.
#pragma once

#include <algorithm>
#include <array>
#include <cmath>
#include <span>
#include <vector>

#include "train/average/stored_average.h"

namespace pccl::train {

constexpr std::uint32_t kAdaptiveBlock = 128;  // elements for each scale, which so adds a quarter of a bit

class ErasedSteps {
public:
    /// On the averager's thread. `sent` is the contribution times `weight`, in host memory, and must last until keep().
    void find(const StoredAverage &average, std::span<const float> sent, float weight) {
        sent_ = sent;
        weight_ = weight;
        std::array<float, std::size_t{16} * kAdaptiveBlock> scratch{};
        for (std::size_t first = 0; first < sent.size(); first += scratch.size()) {
            const std::size_t count = std::min(scratch.size(), sent.size() - first);
            const float *const values = average.read(first, count, scratch.data());
            for (std::size_t at = 0; at + kAdaptiveBlock <= count; at += kAdaptiveBlock) {
                const auto zeros = std::count(values + at, values + at + kAdaptiveBlock, 0.0F);
                if (zeros >= kFewestZeros && zeros != kAdaptiveBlock) blocks_.push_back(first + at);
            }
        }
    }

    /// `base` is the fragment's. A large step stays sent: other peers' steps have cancelled it.
    void keep(const StoredAverage &average, float *base) const {
        std::array<float, kAdaptiveBlock> scratch{};
        for (const std::size_t first : blocks_) {
            const float *const values = average.read(first, kAdaptiveBlock, scratch.data());
            const std::span<const float> own = sent_.subspan(first, kAdaptiveBlock);
            float limit = 0.0F;
            for (std::size_t i = 0; i < kAdaptiveBlock; ++i)
                limit = std::max(limit, 0.5F * std::max(std::abs(own[i]), weight_ * std::abs(values[i])));
            for (std::size_t i = 0; i < kAdaptiveBlock; ++i) {
                if (values[i] == 0.0F && std::abs(own[i]) < limit) base[first + i] += own[i] / weight_;
            }
        }
    }

private:
    static constexpr std::ptrdiff_t kFewestZeros = 3 * kAdaptiveBlock / 4;

    std::span<const float> sent_;
    float weight_ = 1.0F;
    std::vector<std::size_t> blocks_;  ///< by first element
};

}  // namespace pccl::train
