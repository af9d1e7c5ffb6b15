// Keeps the small steps that quantization erases beside large ones, without a buffer for rounding errors.
//
// An element whose average is zero has not moved the model, so each peer can take its own step back among the unsent ones. Those
// add up until they survive the rounding. This concerns only blocks that are mostly zero, and such a part of a block
// that belongs to one tensor, because tensors can have different learning rates. Elsewhere the errors cancel.
#pragma once

#include <algorithm>
#include <array>
#include <cmath>
#include <span>
#include <utility>
#include <vector>

#include "op/span.h"
#include "train/average/stored_average.h"
#include "train/state/layout.h"

namespace pccl::train {

/// The number of elements that share one quantization scale. The scale adds a quarter of a bit to each element.
constexpr std::uint32_t kAdaptiveBlock = 128;

/// Finds the parts of an average that quantization has rounded to zero, and marks this peer's steps there as unsent again.
class ErasedSteps {
public:
    /// Records the parts of `average` that are mostly zero. Runs on the averager's thread. `sent` is this peer's contribution
    /// times `weight`, in host memory, and must stay valid until keep().
    void find(const Fragment &fragment, const StoredAverage &average, std::span<const float> sent, float weight) {
        sent_ = sent;
        weight_ = weight;
        std::array<float, std::size_t{16} * kAdaptiveBlock> scratch{};
        for (std::size_t first = 0; first < sent.size(); first += scratch.size()) {
            const std::size_t count = std::min(scratch.size(), sent.size() - first);
            const float *const values = average.read(first, count, scratch.data());
            const auto zeros_in = [&](op::Span part) {
                return static_cast<std::size_t>(std::ranges::count(std::span(values + (part.begin - first), part.count), 0.0F));
            };
            for (std::size_t at = first; at < first + count; at += kAdaptiveBlock) {
                const op::Span block = block_of(at);
                const std::size_t zeros = zeros_in(block);
                if (zeros == 0 || zeros == block.count || add_if_erased(block, zeros)) continue;
                for_each_segment(fragment, fragment.first + at, block.count, [&](const Segment &segment) {
                    const op::Span part{segment.flat - fragment.first, segment.count};
                    if (part.count != 0 && part.count != block.count) add_if_erased(part, zeros_in(part));
                });
            }
        }
    }

    /// Adds this peer's erased steps to `base`, the fragment's base values, so that a later sync sends them again. A large step
    /// stays sent, because other peers' steps have cancelled it. Returns whether this call or an earlier one has kept any step.
    bool keep(const StoredAverage &average, float *base) {
        std::array<float, kAdaptiveBlock> scratch{};
        for (const op::Span part : std::exchange(parts_, {})) {
            const auto [first, count] = block_of(part.begin);
            const float *const values = average.read(first, count, scratch.data());
            const std::span<const float> own = sent_.subspan(first, count);
            float limit = 0.0F;
            for (std::size_t i = 0; i < count; ++i)
                limit = std::max(limit, 0.5F * std::max(std::abs(own[i]), weight_ * std::abs(values[i])));
            for (std::size_t i = part.begin - first; i < part.begin - first + part.count; ++i) {
                if (values[i] != 0.0F || own[i] == 0.0F || !(std::abs(own[i]) < limit)) continue;
                base[first + i] += own[i] / weight_;
                has_kept_ = true;
            }
        }
        return has_kept_;
    }

private:
    op::Span block_of(std::size_t element) const {
        const std::size_t first = element - element % kAdaptiveBlock;
        return {first, std::min<std::size_t>(kAdaptiveBlock, sent_.size() - first)};
    }
    bool add_if_erased(op::Span part, std::size_t zeros) {
        const bool is_erased = 4 * zeros >= 3 * part.count;
        if (is_erased) parts_.push_back(part);
        return is_erased;
    }

    std::span<const float> sent_;
    float weight_ = 1.0F;
    bool has_kept_ = false;
    /// The ranges of the average that are mostly zero. No range crosses the end of a quantization block.
    std::vector<op::Span> parts_;
};

}  // namespace pccl::train
