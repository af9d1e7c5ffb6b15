// What this library keeps for one GPU, so that a call in the steady state allocates nothing and makes no stream. It lasts as long
// as the process. Any thread.
#pragma once

#include <cuda_runtime_api.h>

#include <atomic>
#include <mutex>
#include <vector>

#include "device/cuda/block_cache.h"
#include "device/device.h"

namespace pccl::device::cuda {

/// What a queue needs of CUDA.
struct QueueParts {
    cudaStream_t stream = nullptr;
    cudaEvent_t order = nullptr;          ///< orders this stream and others
    unsigned long long *found = nullptr;  ///< memory of the device for first_not_finite()
    std::vector<cudaEvent_t> events;      ///< free ones
};

/// Called before main() for each kernel of this library.
bool note_kernel(const void *kernel) noexcept;

class Gpu {
public:
    explicit Gpu(int number);

    int number() const { return number_; }
    /// Error: it is too old for the kernels, or has no memory pools. Makes no context.
    Status usable();

    /// Uses a stream of its own. cudaMalloc() and cudaFree() would wait for all work of the device.
    Result<Memory> allocate(std::size_t bytes);

    /// The first call loads all kernels. CUDA would do that at a first launch, and can wait for the whole device then.
    Result<QueueParts> lend();
    /// Their stream has no work. When no queue is left, the memory that was kept goes back to CUDA.
    void take_back(QueueParts parts, bool intact);

private:
    Status prepare();
    cudaError_t make(QueueParts &parts) const;
    static void destroy(const QueueParts &parts);

    const int number_;
    BlockCache blocks_;
    std::atomic<std::size_t> lent_ = 0;  ///< queues

    std::mutex mutex_;                    ///< for all below
    int capability_ = 0;                  ///< ten times the compute capability; 0: not known yet
    cudaStream_t allocations_ = nullptr;  ///< null until the kernels are loaded
    std::vector<QueueParts> spare_;
};

}  // namespace pccl::device::cuda
