// The position of each parameter in the flat outer state.
//
// The flat state is a sequence of fragments. Each is padded, so that it begins at a multiple of 64 bytes and at least one spare
// element follows it (for a weight that is sent with it). Spare elements are zero in all shared data. Pure.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include <pccl/train.h>

#include "base/result.h"
#include "device/device.h"

namespace pccl::train {

struct RangeMover;

/// One of the caller's tensors.
struct Parameter {
    std::string name;
    void *data = nullptr;
    std::size_t count = 0;
    pcclDataType_t type = pcclFloat;
    device::Place place = {};           ///< the memory that `data` belongs to
    const RangeMover *mover = nullptr;  ///< if set, it has the values instead of `data` (parameter_access.h)

    /// The address of element `i`.
    void *at(std::size_t i) const;
};

/// A run of one parameter's elements and its position in the flat state.
struct Segment {
    std::size_t parameter = 0;
    std::size_t first = 0;  ///< element of the parameter
    std::size_t count = 0;
    std::size_t flat = 0;  ///< element of the flat state
};

struct Fragment {
    std::size_t first = 0;  ///< in the flat state
    std::size_t count = 0;  ///< without the spare elements
    std::vector<Segment> segments;
};

/// The elements that a fragment of `count` elements takes in the flat state, with its spare ones.
constexpr std::size_t padded(std::size_t count) { return (count / 16 + 1) * 16; }

/// Calls `body` with the parts of the fragment's segments that hold `count` elements of the flat state from `flat` on.
template <class Body> void for_each_segment(const Fragment &fragment, std::size_t flat, std::size_t count, Body body) {
    auto segment = std::prev(std::ranges::upper_bound(fragment.segments, flat, {}, &Segment::flat));
    for (const std::size_t end = flat + count; flat < end; ++segment) {
        const std::size_t skipped = flat - segment->flat, n = std::min(segment->count - skipped, end - flat);
        body(Segment{segment->parameter, segment->first + skipped, n, flat});
        flat += n;
    }
}

bool are_on_host(const std::vector<Parameter> &parameters);

/// An element of a parameter.
struct Place {
    std::size_t parameter = 0, element = 0;
};
/// The place of the `element`-th element of a fragment. `element` must be below the fragment's count.
Place place_in(const Fragment &fragment, std::size_t element);

struct Layout {
    std::vector<Fragment> fragments;
    std::size_t size = 0;  ///< elements of the flat state, spare ones included
};

/// Copies and checks the caller's description of the parameters.
Status read_parameters(const pcclTensorInfo_t *infos, std::size_t count, std::vector<Parameter> &out);

/// Assigns every element to exactly one of `fragments` fragments. Fails if there are more fragments than units to distribute.
Status make_layout(const std::vector<Parameter> &parameters, pcclFragments_t pattern, std::uint32_t fragments, Layout &out);

}  // namespace pccl::train
