// Copies between devices and the host, for calls that may wait. Any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>

#include "base/result.h"
#include "device/device.h"

namespace pccl::device {

/// The thread that waits while a launch is audited.
enum class AuditsWait : std::uint8_t {
    in_caller,
    /// The queue's own thread waits, so the I/O thread can use the queue. A copy from or to ordinary host memory can then be
    /// unfinished when copy() returns.
    in_background,
};

/// Makes a queue on the device of that place. Error: the place is a device that this process cannot use; the text has the reason.
Result<std::unique_ptr<Queue>> make_queue(Place place, AuditsWait where = AuditsWait::in_caller);

/// Copies between any two places and waits for the end.
Status copy_now(void *to, const void *from, std::size_t bytes);

/// Waits until the device that holds `address` has done the work that `stream` holds now. Returns at once if `stream` is null or
/// the address is in host memory that CUDA does not know.
Status wait_for(const void *address, void *stream);

}  // namespace pccl::device
