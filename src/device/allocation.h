// Allocates memory of a device beside a framework whose cache can hold all free memory. Any thread that may wait.
#pragma once

#include <cstddef>

#include "base/result.h"
#include "device/device.h"

namespace pccl::device {

/// See pcclSetDeviceMemoryHook.
void set_memory_hook(void (*hook)(void *context), void *context);

/// As Driver::allocate. After a failure it calls the hook, and tries once more. The caller must hold no lock.
Result<Memory> allocate(int device, std::size_t bytes);

}  // namespace pccl::device
