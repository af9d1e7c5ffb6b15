// The two passes of a sparse all-reduce over a whole buffer: finding its largest elements, and writing entries to it.
#pragma once

#include <cstdint>

#include "device/arithmetic/combine.h"
#include "op/sparse.h"

namespace pccl::device {

/// Gives each lane the sum of all lanes in `values`, and returns the sum of the lanes before it.
PCCL_ELEMENT inline PerLane<unsigned> sum_lanes(PerLane<unsigned> &values) {
    PerLane<unsigned> before{};
    for (int distance = 1; distance < kLanes; distance *= 2) {
        PerLane<unsigned> other = values;
        exchange(other, distance);
        each_lane([&](int lane) {
            if ((lane & distance) != 0) before[lane] += other[lane];
            values[lane] += other[lane];
        });
    }
    return before;
}

/// Queue::select_largest(). A team has one chunk. Floats are read as integers, whose order is that of the magnitudes.
struct SelectLargest {
    static constexpr unsigned kChunk = op::kSparseChunk, kMagnitude = 0x7FFFFFFF;
    std::uint64_t *positions;
    void *values;
    const void *data;
    std::size_t count;
    unsigned keep;

    PCCL_ELEMENT std::uint32_t word(std::size_t i) const { return i < count ? static_cast<const std::uint32_t *>(data)[i] : 0; }

    /// A magnitude that at most `keep` elements exceed and, unless it is 0, at least `keep` reach. Found bit by bit.
    PCCL_ELEMENT std::uint32_t threshold(std::size_t first) const {
        std::uint32_t found = 0;
        for (std::uint32_t bit = 1U << 30; bit != 0; bit /= 2) {
            PerLane<unsigned> reach{};
            each_lane([&](int lane) {
                for (auto i = static_cast<unsigned>(lane); i < kChunk; i += kLanes)
                    reach[lane] += (word(first + i) & kMagnitude) >= (found | bit);
            });
            sum_lanes(reach);
            if (reach[0] >= keep) found |= bit;
            if (reach[0] == keep) break;
        }
        return found;
    }

    /// Each lane has consecutive elements here, so that the positions ascend. Zeros fill the entries that are left.
    PCCL_ELEMENT void operator()(std::size_t team) const {
        const std::uint32_t least = threshold(team * kChunk);
        const auto each_element = [&](auto step) {
            each_lane([&](int lane) {
                const std::size_t first = team * kChunk + static_cast<unsigned>(lane) * (kChunk / kLanes);
                for (std::size_t i = first; i < first + kChunk / kLanes; ++i)
                    step(lane, i, word(i) & kMagnitude);
            });
        };
        PerLane<unsigned> larger{}, equal{};
        each_element([&](int lane, std::size_t, std::uint32_t magnitude) {
            larger[lane] += magnitude > least;
            equal[lane] += magnitude == least;
        });
        PerLane<unsigned> larger_before = sum_lanes(larger), equal_before = sum_lanes(equal);
        const unsigned ties = keep - larger[0];
        each_element([&](int lane, std::size_t i, std::uint32_t magnitude) {
            if (magnitude > least || (magnitude == least && equal_before[lane] < ties)) {
                const std::size_t entry = team * keep + larger_before[lane] + std::min(equal_before[lane], ties);
                positions[entry] = i;
                static_cast<std::uint32_t *>(values)[entry] = word(i);
            }
            larger_before[lane] += magnitude > least;
            equal_before[lane] += magnitude == least;
        });
    }
};

/// data[positions[i]] = values[i]. Without positions: data[i] = 0.
struct Scatter {
    static constexpr int kRun = 1;
    float *data;
    const std::uint64_t *positions;
    const float *values;
    std::size_t count;

    PCCL_ELEMENT void operator()(std::size_t team) const {
        each_run<kRun>(team, count,
                       [&](std::size_t i, int) { data[positions ? positions[i] : i] = positions ? values[i] : 0.0F; });
    }
};

}  // namespace pccl::device
