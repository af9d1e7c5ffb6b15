// Copies between devices and the host, for calls that may wait. Any thread.
#pragma once

#include <cstddef>
#include <map>
#include <memory>

#include "base/result.h"
#include "device/device.h"

namespace pccl::device {

/// Makes a queue on the device of that place. Error: the place is a device that this process cannot use; the text has the reason.
Result<std::unique_ptr<Queue>> make_queue(Place place);

/// Copies between the host and several devices, in the order of one queue. Without peer access, CUDA refuses to copy the memory
/// of its pools on a stream of another device. So each further device has a queue of its own. Threads: as Queue.
class CopyQueue {
public:
    /// The queue is on this device.
    static Result<std::unique_ptr<CopyQueue>> make(Place first);

    /// Makes the queue of a further device, which can take long. Otherwise the first copy of that device makes it.
    Status open(Place place);
    /// Its marks and waits cover all copies.
    Queue &queue() { return *queues_.at(first_); }
    /// Queues a copy between host memory and `place`, which can be the host too. Error: that device cannot be used.
    Status copy(void *to, const void *from, std::size_t bytes, Place place);

private:
    explicit CopyQueue(int first) : first_(first) {}

    const int first_;
    std::map<int, std::unique_ptr<Queue>> queues_;
};

/// Copies between any two places and waits for the end.
Status copy_now(void *to, const void *from, std::size_t bytes);

/// Waits until the device that holds `address` has done the work that `stream` holds now. Returns at once if `stream` is null or
/// the address is in host memory that CUDA does not know.
Status wait_for(const void *address, void *stream);

}  // namespace pccl::device
