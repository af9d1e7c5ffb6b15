// See train/compute/squares.h.
#include "train/compute/squares.h"

#include <algorithm>
#include <array>
#include <numeric>
#include <vector>

#include "base/float_mode.h"
#include "base/resources.h"
#include "device/outer_element.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kSquaredBlock = 4096, kRunsPerThread = 64;

}  // namespace

double sum_of_squares(std::size_t count, const ReadElements &read) {
    const std::size_t runs = (count + device::kSquareRun - 1) / device::kSquareRun;
    std::vector<float> lanes(runs * device::kSquareLanes);
    for_each_in_parallel(runs, kRunsPerThread, [&](std::size_t run) {
        std::array<float, kSquaredBlock> scratch;  // NOLINT(*-member-init)
        std::array<float, device::kSquareLanes> sums{};
        const std::size_t end = std::min(count, (run + 1) * device::kSquareRun);
        for (std::size_t first = run * device::kSquareRun; first < end; first += kSquaredBlock) {
            const std::size_t n = std::min(kSquaredBlock, end - first);
            add_squares(sums.data(), read(first, n, scratch.data()), n);
        }
        std::ranges::copy(sums, &lanes[run * device::kSquareLanes]);
    });
    return sum_of_lanes(lanes);
}

double sum_of_squares(const float *x, std::size_t count) {
    return sum_of_squares(count, [x](std::size_t first, std::size_t, float *) { return x + first; });
}

double sum_of_lanes(std::span<const float> lanes) {
    const FloatMode mode;
    volatile double sum = 0.0;  // volatile keeps the additions inside the mode
    for (std::size_t first = 0; first < lanes.size(); first += device::kSquareLanes) {
        const auto run = lanes.subspan(first, device::kSquareLanes);
        sum = sum + std::accumulate(run.begin(), run.end(), 0.0);
    }
    return sum;
}

}  // namespace pccl::train
