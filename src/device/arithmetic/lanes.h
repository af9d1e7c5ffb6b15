// Teams of 32 lanes, which work on the same data. On a GPU a team is a warp and a lane is a thread. On the host one thread runs
// the lanes one after the other.
//
// Code for teams is a sequence of steps: each_lane() runs a step on every lane, and exchange() and share_max() pass values
// between lanes. Values that a lane keeps from one step to the next are in a PerLane. So the host runs the same division of the
// work as the GPU does, and its tests cover it.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <utility>

#include "kernel/element.h"

namespace pccl::device {

inline constexpr int kLanes = 32;

#ifdef __CUDACC__

/// A value of each lane.
template <class T> struct PerLane {
    T own;
    PCCL_ELEMENT T &operator[](int) { return own; }
};

/// Calls step(lane) on every lane.
template <class Step> PCCL_ELEMENT void each_lane(Step step) { step(static_cast<int>(threadIdx.x % kLanes)); }

/// Makes earlier writes of each lane to memory visible to all lanes.
PCCL_ELEMENT inline void sync_lanes() { __syncwarp(); }

/// Gives each lane the value of lane XOR distance.
template <class T> PCCL_ELEMENT void exchange(PerLane<T> &values, int distance) {
    values.own = __shfl_xor_sync(~0U, values.own, distance);
}

#else

template <class T> struct PerLane {
    T each[kLanes];
    T &operator[](int lane) { return each[lane]; }
};

template <class Step> void each_lane(Step step) {
    for (int lane = 0; lane < kLanes; ++lane)
        step(lane);
}

inline void sync_lanes() {}

template <class T> void exchange(PerLane<T> &values, int distance) {
    for (int lane = 0; lane < kLanes; ++lane)
        if ((lane & distance) == 0) std::swap(values[lane], values[lane ^ distance]);
}

#endif

/// Gives all lanes of each group the largest value of the group. Groups have `width` neighbouring lanes, a power of two.
template <class Integer> PCCL_ELEMENT void share_max(PerLane<Integer> &values, int width) {
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ >= 800
    if constexpr (sizeof(Integer) == 4) {
        if (width == kLanes) {  // one instruction
            values.own = __reduce_max_sync(~0U, values.own);
            return;
        }
    }
#endif
    for (int distance = 1; distance < width; distance *= 2) {
        PerLane<Integer> other = values;
        exchange(other, distance);
        each_lane([&](int lane) { values[lane] = std::max(values[lane], other[lane]); });
    }
}

}  // namespace pccl::device
