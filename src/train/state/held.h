// The word of the shared counters that tells a newcomer what the members do after a synchronization.
#pragma once

#include <cstdint>

namespace pccl::train {

/// What the members have pending at a synchronization. The numeric values are part of the shared state and of its digest.
enum class Held : std::uint64_t {
    nothing = 0,
    /// The members keep an average, which their next outer step applies.
    average = 1,
    /// The state is offered from an exact checkpoint. This lasts until the members have agreed on it.
    resumed = 2,
    /// The members launch an average directly after this synchronization.
    before_launch = 3
};

}  // namespace pccl::train
