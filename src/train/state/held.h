// The word of the shared counters that tells a newcomer what the members do after a synchronization.
#pragma once

#include <cstdint>

namespace pccl::train {

/// The numbers are part of the shared state and of its digest.
enum class Held : std::uint64_t {
    nothing = 0,
    average = 1,       ///< an average is kept, and the next outer step applies it
    resumed = 2,       ///< the state is offered from an exact checkpoint, until the members have agreed on it
    before_launch = 3  ///< the members launch an average directly after this synchronization
};

}  // namespace pccl::train
