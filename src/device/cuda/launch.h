// Runs the teams of device/arithmetic on a GPU: a warp is a team. Only nvcc compiles this file.
#pragma once

#include <cstddef>

#include "device/arithmetic/lanes.h"
#include "device/cuda/queue.h"
#include "device/cuda/runtime.h"

namespace pccl::device::cuda {

inline constexpr unsigned kThreads = 256;

/// The work stays in the memory of the arguments, because its address is taken.
template <class Work>
__global__ void __launch_bounds__(kThreads) run_teams(const __grid_constant__ Work work, std::size_t teams) {
    const std::size_t team = (std::size_t{blockIdx.x} * kThreads + threadIdx.x) / kLanes;
    if (team < teams) work(team);
}

template <class Work> inline const bool kNoted = note_kernel(reinterpret_cast<const void *>(run_teams<Work>));

struct Launch {
    cudaStream_t stream;
    cudaError_t *error;  ///< of the last launch that failed

    template <class Work> void operator()(const Work &work, std::size_t teams) const {
        constexpr std::size_t kTeams = kThreads / kLanes;
        if (teams == 0 || !kNoted<Work>) return;
        void *arguments[] = {const_cast<Work *>(&work), &teams};
        const dim3 blocks(static_cast<unsigned>((teams + kTeams - 1) / kTeams));
        const cudaError_t result = cudaLaunchKernel(run_teams<Work>, blocks, dim3(kThreads), arguments, 0, stream);
        if (result != cudaSuccess) *error = result;
    }
};

template <class Use> void CudaQueue::run(const char *what, Use use) {
    if (!failure()) return;
    const OnDevice on(device_);
    cudaError_t error = cudaSuccess;
    use(Launch{stream_, &error});
    check(error, what);
}

}  // namespace pccl::device::cuda
