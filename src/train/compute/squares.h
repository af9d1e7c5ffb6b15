// The sum of the squares of many elements, on several cores.
//
// Guarantee: the same bits on every processor, with any number of threads, and on a device (device/outer_element.h has the
// order). The result is infinite if a square or a lane's sum overflows float32.
#pragma once

#include <cstddef>
#include <functional>
#include <span>

namespace pccl::train {

/// Returns `count` elements from `first` on, which it may write to `scratch`. Several threads call it at once.
using ReadElements = std::function<const float *(std::size_t first, std::size_t count, float *scratch)>;

double sum_of_squares(std::size_t count, const ReadElements &read);
double sum_of_squares(const float *x, std::size_t count);
/// Completes the sum from the lanes of whole runs.
double sum_of_lanes(std::span<const float> lanes);

}  // namespace pccl::train
