// A pseudo-gradient that is computed where it is needed: the outer parameters minus the parameters.
//
// Neither may change while it is used. Any thread.
#pragma once

#include <algorithm>
#include <array>

#include "train/compute/squares.h"
#include "train/compute/streamed_difference.h"
#include "train/simd/vector.h"
#include "train/state/layout.h"

namespace pccl::train {

/// Computes ranges of one fragment's pseudo-gradient on demand, so that it needs no buffer.
struct Difference {
    const std::vector<Parameter> &parameters;
    const Fragment &fragment;
    /// The parameters at the start of the round. It points to element 0 of the flat state.
    const float *start;
    /// Reads the pseudo-gradient if any parameter is on a GPU, and is null otherwise.
    StreamedDifference *streamed = nullptr;

    /// Writes `count` elements of the pseudo-gradient to `out`. `first` counts from the start of the fragment.
    void read(std::size_t first, std::size_t count, float *out) const {
        if (streamed) return streamed->read(first, count, out);
        const std::size_t flat = fragment.first + first;
        for_each_segment(fragment, flat, count, [&](const Segment &part) {
            const Parameter &p = parameters[part.parameter];
            difference(p.type, start + part.flat, p.at(part.first), out + (part.flat - flat), part.count);
        });
    }

    double squares() const {
        if (streamed) return streamed->squares();
        return sum_of_squares(fragment.count, [this](std::size_t first, std::size_t count, float *scratch) {
            read(first, count, scratch);
            return scratch;
        });
    }

    /// Returns the index of the first element whose product with `weight` is not finite, or `fragment.count` if there is none.
    std::size_t first_not_finite(float weight) const {
        std::array<float, 4096> block;  // NOLINT(*-member-init)
        if (streamed) streamed->rewind();
        for (std::size_t i = 0; i < fragment.count; i += block.size()) {
            const std::size_t n = std::min(block.size(), fragment.count - i);
            read(i, n, block.data());
            if (weight != 1.0F) multiply(block.data(), weight, n);
            if (const std::size_t first = train::first_not_finite(block.data(), n); first != n) return i + first;
        }
        return fragment.count;
    }
};

}  // namespace pccl::train
