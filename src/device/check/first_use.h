// The check of a GPU before its first use. A wrong kernel would stay unnoticed otherwise: all peers copy a chunk from its owner,
// so their digests would be equal.
//
// The check covers copies, the waits between streams and every kernel. The state folder remembers a pass and a fault of a kernel,
// for that GPU, driver and build. Any thread that may wait and holds no lock.
#pragma once

#include "base/result.h"

namespace pccl::device {

/// Checks the device unless the result is known. The error names the failed case, the GPU and the driver, or says why this
/// process has no driver.
Status usable(int device);

/// Deletes what is known of a GPU, without using it. pccl-doctor calls this before its checks.
void forget_checks(int device);

/// Runs the check even if its result is known, and remembers the result.
Status check_everything(int device);

}  // namespace pccl::device
