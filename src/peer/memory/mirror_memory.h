// Pinned host memory for the whole buffers of operations (peer/ops/host_mirror.h). Any thread that may wait.
//
// It grows on demand up to a limit, and is kept: pinning takes over half a second for each GiB, and CUDA waits for all work of
// the device before it unpins.
#pragma once

#include <cstddef>
#include <mutex>
#include <vector>

#include "peer/memory/pinned_memory.h"

namespace pccl::peer {

class MirrorMemory {
public:
    explicit MirrorMemory(std::size_t limit) : limit_(limit) {}

    /// Returns at least `bytes` bytes. Null: they would exceed the limit, or the host is short of memory.
    Buffer get(std::size_t bytes, device::Driver &driver);

private:
    const std::size_t limit_;
    /// It guards the fields below.
    std::mutex mutex_;
    std::vector<PinnedMemory> blocks_;
    std::size_t pinned_bytes_ = 0;
};

}  // namespace pccl::peer
