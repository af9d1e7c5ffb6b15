// The sum of the squares of many elements, on several cores.
//
// Guarantee: the same bits on every processor, with any number of threads, and on a device (device/outer_element.h has the
// order). The result is infinite if a square or a lane's sum overflows float32.
#pragma once

#include <cstddef>
#include <functional>
#include <span>

namespace pccl::train {

/// A function that returns `count` elements from `first` on, and may write them to `scratch`. Several threads call it at once.
using ReadElements = std::function<const float *(std::size_t first, std::size_t count, float *scratch)>;

double sum_of_squares(std::size_t count, const ReadElements &read);
double sum_of_squares(const float *x, std::size_t count);
/// Returns the total of the partial sums `lanes`, of which each run of device::kSquareRun elements has device::kSquareLanes.
double sum_of_lanes(std::span<const float> lanes);

}  // namespace pccl::train
