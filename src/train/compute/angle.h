// The angle between an average and the outer momentum, from a sample of their elements, so that it costs no pass over a model.
//
// Guarantee: the sample depends on the size and the round only, and the sums have one order on all processors. Pure; the caller
// sets a FloatMode.
#pragma once

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdint>
#include <vector>

#include "op/span.h"

namespace pccl::train {

/// Returns the ranges of elements from which an angle is estimated. They are evenly spaced, and move from round to round. A small
/// fragment is taken whole.
inline std::vector<op::Span> sample_of(std::size_t count, std::uint64_t round) {
    constexpr std::size_t kRun = 512;
    constexpr std::size_t kRuns = 128;
    constexpr std::size_t kPrime = 1'000'003;
    const std::size_t stride = (count + kRun * kRuns - 1) / (kRun * kRuns);
    if (stride <= 1) return {{0, count}};
    std::vector<op::Span> sample;
    for (std::size_t first = round * kPrime % stride * kRun; first < count; first += stride * kRun)
        sample.push_back({first, std::min(kRun, count - first)});
    return sample;
}

/// Accumulates the dot product and the squared norms of two vectors, which give the angle between them.
struct Angle {
    enum Sum { kProduct, kFirstSquare, kSecondSquare, kSums };
    std::array<double, kSums> sums{};

    void add(const float *first, const float *second, std::size_t count) {
        for (std::size_t i = 0; i < count; ++i) {
            const double a = first[i];
            const double b = second[i];
            sums[kProduct] += a * b;
            sums[kFirstSquare] += a * a;
            sums[kSecondSquare] += b * b;
        }
    }
    /// Returns the cosine of the angle, or 0 if a vector is zero or not finite.
    double cosine() const {
        const double value = sums[kProduct] / std::sqrt(sums[kFirstSquare] * sums[kSecondSquare]);
        return std::isfinite(value) ? value : 0.0;
    }
};

}  // namespace pccl::train
