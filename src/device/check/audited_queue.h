// A queue whose kernels the host recomputes from time to time, because real data can differ from those of a check.
//
// Guarantee: after an audited launch, its outputs have the host's result, or the queue has failed. An audit waits for the
// device; audits.h decides which launches get one. Copies and waits are never audited. Threads: as device::Queue.
#pragma once

#include <memory>

#include "device/check/audits.h"
#include "device/copy.h"
#include "device/device.h"

namespace pccl::device {

/// `audits` must outlive the queue.
std::unique_ptr<Queue> audited(std::unique_ptr<Queue> queue, Audits &audits, AuditsWait where);

}  // namespace pccl::device
