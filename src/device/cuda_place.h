// Asks NVIDIA's driver which memory an address belongs to. It needs no context, creates none, and works without the CUDA toolkit.
#pragma once

#include "device/device.h"

namespace pccl::device {

/// Host memory if this process has not loaded NVIDIA's driver. Any thread.
Place place_by_cuda(const void *address);

/// Waits for the work that `stream` holds now, if the address is in pinned or managed memory, which that work may be writing.
Status await_by_cuda(const void *address, void *stream);

/// Gives the calling thread the context back that it has now, or none.
class KeptContext {
public:
    KeptContext();
    ~KeptContext();
    KeptContext(const KeptContext &) = delete;
    KeptContext &operator=(const KeptContext &) = delete;

    bool exists() const { return context_ != nullptr; }

private:
    void *context_ = nullptr;
};

}  // namespace pccl::device
