// The tensors of one synchronization of shared state that are in the memory of devices: their checksums, and copies between them
// and the host.
//
// One thread at a time uses this: the caller's thread before and after the synchronization, and the I/O thread during it. After
// drain(), no queued work uses the tensors.
#pragma once

#include <cstddef>
#include <functional>
#include <map>
#include <memory>
#include <vector>

#include "base/result.h"
#include "device/device.h"
#include "peer/memory/pinned_memory.h"

namespace pccl::peer {

struct SharedTensor;

class DeviceTensors {
public:
    /// Sets the checksums of the tensors that are on devices. The devices compute them, and this call waits for them. Opens
    /// `pinned` if there are such tensors.
    Status hash(std::vector<SharedTensor> &tensors, PinnedMemory &pinned);

    /// Starts to copy from a tensor to host memory. If that is not pinned, this call waits for the copy. `then` is called on a
    /// thread of the driver when the copy has ended or failed.
    void read(const SharedTensor &tensor, std::size_t offset, std::byte *to, std::size_t bytes, std::function<void()> then);
    /// Returns the error of the tensor's device if it has failed.
    Status status(const SharedTensor &tensor);

    /// Copies to a tensor. `from` must be valid until drain() has returned.
    void write(const SharedTensor &tensor, std::size_t offset, const std::byte *from, std::size_t bytes);
    Status drain();

private:
    Result<device::Queue *> queue(int device);

    std::map<int, std::unique_ptr<device::Queue>> queues_;  ///< by device, from the first use on
};

}  // namespace pccl::peer
