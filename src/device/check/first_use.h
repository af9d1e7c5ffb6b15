// The checks of a GPU. A wrong kernel would stay unnoticed otherwise: all peers copy a chunk from its owner, so their digests
// would be equal.
//
// Copies and the waits between streams are checked before a process first uses the GPU. A kernel is checked before its first
// launch, because a launch that fails ends all CUDA work of the process. The state folder remembers a passed check of the streams
// and a fault of a kernel, for that GPU, driver and build. Any thread that may wait and holds no lock.
#pragma once

#include <memory>
#include <string>

#include "device/copy.h"
#include "device/device.h"

namespace pccl::device {

/// Checks copies and streams unless the result is known. The error names the failed check, the GPU and the driver, or says why
/// this process has no driver.
Status usable(int device);

/// Describes a fault of the GPU's kernels in this process or an earlier one, and is empty if none is known. After a fault, the
/// host computes in place of all kernels. The process must have a driver.
std::string kernel_fault(int device);

/// Deletes what is known of a GPU, without using it. pccl-doctor calls this before its checks.
void forget_checks(int device);

/// Checks the streams and every kernel now, and remembers the result.
Status check_everything(int device);

/// Makes a queue of a usable device, whose kernels are checked and audited (audited_queue.h).
Result<std::unique_ptr<Queue>> make_checked_queue(int device, AuditsWait where);

}  // namespace pccl::device
