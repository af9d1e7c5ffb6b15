// See gpu.h.
#include "device/cuda/gpu.h"

#include <algorithm>

#include "device/cuda/runtime.h"

namespace pccl::device::cuda {
namespace {

constexpr int kLeastCapability = 75;

std::vector<const void *> &kernels() {
    static auto *const all = new std::vector<const void *>;
    return *all;
}

}  // namespace

bool note_kernel(const void *kernel) noexcept {
    kernels().push_back(kernel);
    return true;
}

Gpu::Gpu(int number)
    : number_(number), blocks_([this](std::byte *block) {
          const OnDevice on(number_);
          cudaFreeAsync(block, allocations_);
      }) {}

Status Gpu::usable() {
    const std::lock_guard lock(mutex_);
    if (capability_ >= kLeastCapability) return {};
    cudaDeviceProp properties{};
    if (const cudaError_t error = cudaGetDeviceProperties(&properties, number_); error != cudaSuccess)
        return failed("GPU " + std::to_string(number_) + " does not answer", error, "Check it with nvidia-smi");
    if (10 * properties.major + properties.minor >= kLeastCapability && properties.memoryPoolsSupported == 0) {
        return Error{pcclInvalidArgument, "GPU " + std::to_string(number_) + " (" + properties.name +
                                              ") has no memory pools (cudaMallocAsync), as is usual for a virtual GPU, and PCCL "
                                              "needs them. Use a whole GPU, or tensors in host memory"};
    }
    capability_ = 10 * properties.major + properties.minor;
    if (capability_ >= kLeastCapability) return {};
    return Error{pcclInvalidArgument, "GPU " + std::to_string(number_) + " (" + properties.name + ") has compute capability " +
                                          std::to_string(properties.major) + "." + std::to_string(properties.minor) +
                                          ", and PCCL needs 7.5 or more: a T4, an RTX 20 or a newer one"};
}

Status Gpu::prepare() {
    PCCL_TRY(usable());
    const std::lock_guard lock(mutex_);
    if (allocations_) return {};
    const OnDevice on(number_);
    cudaError_t error = cudaSuccess;
    for (const void *const kernel : kernels()) {
        cudaFuncAttributes ignored{};
        if (error == cudaSuccess) error = cudaFuncGetAttributes(&ignored, kernel);
    }
    if (error == cudaSuccess) error = cudaStreamCreateWithFlags(&allocations_, cudaStreamNonBlocking);
    if (error == cudaSuccess) return {};
    return failed("the kernels cannot be loaded on GPU " + std::to_string(number_), error,
                  "Free memory of the GPU, install a newer driver, or add this GPU to PCCL_CUDA_CODE and build again");
}

Result<Memory> Gpu::allocate(std::size_t bytes) {
    PCCL_TRY(prepare());
    void *address = blocks_.take(bytes);
    if (!address) {
        const OnDevice on(number_);
        const auto from_cuda = [&] {
            const cudaError_t error = cudaMallocAsync(&address, std::max<std::size_t>(bytes, 1), allocations_);
            return error != cudaSuccess ? error : cudaStreamSynchronize(allocations_);
        };
        cudaError_t error = from_cuda();
        if (error == cudaErrorMemoryAllocation) {
            static_cast<void>(cudaGetLastError());
            blocks_.clear();
            error = from_cuda();
        }
        if (error != cudaSuccess) {
            return failed("out of memory: no " + size_text(bytes) + " on GPU " + std::to_string(number_), error,
                          "Free memory of the GPU, and call again");
        }
    }
    return Memory(static_cast<std::byte *>(address), [this, bytes](std::byte *freed) {
        blocks_.give_back(freed, bytes);
        if (lent_ == 0) blocks_.clear();
    });
}

/// The stream is urgent, or each chunk would wait behind the kernels of the model.
cudaError_t Gpu::make(QueueParts &parts) const {
    const OnDevice on(number_);
    int least = 0, urgent = 0;
    cudaError_t error = cudaDeviceGetStreamPriorityRange(&least, &urgent);
    if (error == cudaSuccess) error = cudaStreamCreateWithPriority(&parts.stream, cudaStreamNonBlocking, urgent);
    if (error == cudaSuccess) error = cudaEventCreateWithFlags(&parts.order, cudaEventDisableTiming);
    if (error == cudaSuccess) error = cudaMallocAsync(reinterpret_cast<void **>(&parts.found), sizeof *parts.found, parts.stream);
    if (error != cudaSuccess) destroy(parts);
    return error;
}

void Gpu::destroy(const QueueParts &parts) {
    for (cudaEvent_t event : parts.events)
        cudaEventDestroy(event);
    if (parts.found) cudaFreeAsync(parts.found, parts.stream);
    if (parts.order) cudaEventDestroy(parts.order);
    if (parts.stream) cudaStreamDestroy(parts.stream);
}

Result<QueueParts> Gpu::lend() {
    PCCL_TRY(prepare());
    const std::lock_guard lock(mutex_);
    spare_.reserve(spare_.size() + lent_ + 1);  // a destructor brings them back
    QueueParts parts;
    if (!spare_.empty()) {
        parts = std::move(spare_.back());
        spare_.pop_back();
    } else if (const cudaError_t error = make(parts); error != cudaSuccess) {
        return failed("no queue on GPU " + std::to_string(number_), error,
                      "Free memory of the GPU, or check it with nvidia-smi, and call again");
    }
    ++lent_;
    return parts;
}

void Gpu::take_back(QueueParts parts, bool intact) {
    const OnDevice on(number_);
    const std::lock_guard lock(mutex_);
    if (intact)
        spare_.push_back(std::move(parts));
    else
        destroy(parts);
    if (--lent_ == 0) blocks_.clear();
}

}  // namespace pccl::device::cuda
