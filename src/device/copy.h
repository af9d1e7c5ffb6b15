// Copies between devices and the host, for calls that may wait. Any thread.
#pragma once

#include <cstddef>
#include <memory>

#include "base/result.h"
#include "device/device.h"

namespace pccl::device {

/// Makes a queue on the device of that place. Error: the place is a device that this process cannot use; the text has the reason.
Result<std::unique_ptr<Queue>> make_queue(Place place);

/// Copies between any two places and waits for the end.
Status copy_now(void *to, const void *from, std::size_t bytes);

/// Waits until the device that holds `address` has done the work that `stream` holds now. Returns at once if `stream` is null or
/// the address is in host memory that CUDA does not know.
Status wait_for(const void *address, void *stream);

}  // namespace pccl::device
