// Waits for a queue with a limit, so that a kernel that never ends becomes an error. The queue's thread.
#pragma once

#include <algorithm>
#include <thread>

#include "base/time.h"
#include "device/device.h"

namespace pccl::device {

/// False: the queue has not passed its mark in time. Such a queue must be neither drained nor destroyed, and its memory must not
/// be used again. A pause of the process does not count towards the limit.
template <class HasPassed> Result<bool> await(Duration limit, const HasPassed &has_passed) {
    constexpr Duration kLongestNap{2000};
    for (Duration waited{}, nap{20};; waited += nap, nap = std::min(2 * nap, kLongestNap)) {
        Result<bool> passed = has_passed();
        if (!passed || *passed || waited >= limit) return passed;
        std::this_thread::sleep_for(nap);
    }
}

}  // namespace pccl::device
