// Small helpers for the CUDA runtime.
#pragma once

#include <cuda_runtime_api.h>

#include <string>

#include "base/result.h"
#include "device/cuda_place.h"

namespace pccl::device::cuda {

/// Encloses all calls of CUDA that need a device. Afterwards the thread has its earlier context again, or none: selecting its
/// earlier device would make a context there, and every new thread reports device 0. Meanwhile its calls do not break a graph
/// that another thread captures.
class OnDevice {
public:
    explicit OnDevice(int device) {
        int current = 0;
        if (!context_.exists() || cudaGetDevice(&current) != cudaSuccess || current != device) cudaSetDevice(device);
        cudaThreadExchangeStreamCaptureMode(&mode_);
    }
    ~OnDevice() { cudaThreadExchangeStreamCaptureMode(&mode_); }
    OnDevice(const OnDevice &) = delete;
    OnDevice &operator=(const OnDevice &) = delete;

private:
    const KeptContext context_;
    cudaStreamCaptureMode mode_ = cudaStreamCaptureModeRelaxed;
};

inline std::string size_text(std::size_t bytes) {
    return bytes >= std::size_t{10} << 20 ? std::to_string(bytes >> 20) + " MiB" : std::to_string(bytes) + " bytes";
}

/// "<what failed>: <CUDA's reason>. <what to do>"
inline Error failed(const std::string &what, cudaError_t error, const std::string &advice) {
    static_cast<void>(cudaGetLastError());  // the program must not find this error
    return {pcclInternalError, what + ": " + cudaGetErrorString(error) + " (" + cudaGetErrorName(error) + "). " + advice};
}

}  // namespace pccl::device::cuda
