// The C functions of simulated_device.h on a real GPU. With this library preloaded, the tests that were written for the simulated
// device run on a GPU: gpu_check.sh does this. Their device 0 is the GPU that PCCL_TEST_GPU names. No fault can be
// injected here.
//
// All functions: any thread.
#include "device/simulated/simulated_device.h"

#include <cuda_runtime_api.h>

#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <map>
#include <mutex>
#include <string>
#include <thread>
#include <vector>

namespace {

void must(cudaError_t error, const char *what) {
    if (error == cudaSuccess) return;
    std::fprintf(stderr, "%s: %s\n", what, cudaGetErrorString(error));
    std::abort();
}

/// Data on the way to streams, in pinned memory. Freed with their stream.
struct Underway {
    std::mutex mutex;
    std::map<void *, std::vector<void *>> of_stream;
};

Underway &underway() {
    static auto *const underway = new Underway;
    return *underway;
}

/// Tests use two devices; one GPU can be both.
void select(int device) {
    const char *const first = std::getenv("PCCL_TEST_GPU");
    int devices = 0;
    must(cudaGetDeviceCount(&devices), "cudaGetDeviceCount");
    must(cudaSetDevice((device + (first ? std::stoi(first) : 0)) % devices), "cudaSetDevice");
}

int copy_now(void *to, const void *from, std::size_t bytes, const void *on_device) {
    cudaPointerAttributes attributes{};
    must(cudaPointerGetAttributes(&attributes, on_device), "cudaPointerGetAttributes");
    if (attributes.type == cudaMemoryTypeUnregistered) return bytes == 0 ? 0 : -1;
    must(cudaSetDevice(attributes.device), "cudaSetDevice");
    thread_local std::map<int, cudaStream_t> streams;
    cudaStream_t &stream = streams[attributes.device];
    if (!stream) must(cudaStreamCreateWithFlags(&stream, cudaStreamNonBlocking), "cudaStreamCreate");
    if (cudaMemcpyAsync(to, from, bytes, cudaMemcpyDefault, stream) != cudaSuccess) return -1;
    return cudaStreamSynchronize(stream) == cudaSuccess ? 0 : -1;
}

}  // namespace

void *pccl_sim_allocate(int device, size_t bytes) {
    void *address = nullptr;
    const std::size_t some = bytes == 0 ? 1 : bytes;
    select(device < 0 ? 0 : device);
    if (device < 0) return cudaHostAlloc(&address, some, cudaHostAllocPortable) == cudaSuccess ? address : nullptr;
    return cudaMalloc(&address, some) == cudaSuccess ? address : nullptr;
}

void pccl_sim_free(void *address) {
    cudaPointerAttributes attributes{};
    if (address == nullptr || cudaPointerGetAttributes(&attributes, address) != cudaSuccess) return;
    must(cudaSetDevice(attributes.device), "cudaSetDevice");
    must(attributes.type == cudaMemoryTypeDevice ? cudaFree(address) : cudaFreeHost(address), "cudaFree");
}

int pccl_sim_write(void *to_device, const void *from, size_t bytes) { return copy_now(to_device, from, bytes, to_device); }
int pccl_sim_read(void *to, const void *from_device, size_t bytes) { return copy_now(to, from_device, bytes, from_device); }

void *pccl_sim_stream_create() {
    select(0);
    cudaStream_t stream = nullptr;
    must(cudaStreamCreateWithFlags(&stream, cudaStreamNonBlocking), "cudaStreamCreate");
    return stream;
}

void pccl_sim_stream_destroy(void *stream) {
    pccl_sim_stream_wait(stream);
    must(cudaStreamDestroy(static_cast<cudaStream_t>(stream)), "cudaStreamDestroy");
    Underway &all = underway();
    const std::lock_guard lock(all.mutex);
    for (void *const data : all.of_stream[stream])
        must(cudaFreeHost(data), "cudaFreeHost");
    all.of_stream.erase(stream);
}

void pccl_sim_stream_write(void *stream, void *to_device, const void *from, size_t bytes, unsigned delay_us) {
    const auto target = static_cast<cudaStream_t>(stream);
    void *data = nullptr;
    select(0);
    must(cudaHostAlloc(&data, bytes + 1, cudaHostAllocPortable), "cudaHostAlloc");
    std::memcpy(data, from, bytes);
    {
        Underway &all = underway();
        const std::lock_guard lock(all.mutex);
        all.of_stream[stream].push_back(data);
    }
    const auto sleep = [](void *us) {
        std::this_thread::sleep_for(std::chrono::microseconds(reinterpret_cast<std::uintptr_t>(us)));
    };
    must(cudaLaunchHostFunc(target, sleep, reinterpret_cast<void *>(std::uintptr_t{delay_us})), "cudaLaunchHostFunc");
    must(cudaMemcpyAsync(to_device, data, bytes, cudaMemcpyDefault, target), "cudaMemcpyAsync");
}

void pccl_sim_stream_read(void *stream, void *to, const void *from_device, size_t bytes) {
    select(0);
    must(cudaMemcpyAsync(to, from_device, bytes, cudaMemcpyDefault, static_cast<cudaStream_t>(stream)), "cudaMemcpyAsync");
}

void pccl_sim_stream_wait(void *stream) {
    select(0);
    must(cudaStreamSynchronize(static_cast<cudaStream_t>(stream)), "cudaStreamSynchronize");
}

void pccl_sim_fail_next(pccl_sim_step_t, int) {}
void pccl_sim_delay_kernels(unsigned) {}
void pccl_sim_kill_at(const void *) { must(cudaErrorNotSupported, "pccl_sim_kill_at"); }
double pccl_sim_stream_clock(void *) {
    must(cudaErrorNotSupported, "pccl_sim_stream_clock");
    return 0.0;
}
uint64_t pccl_sim_figure(pccl_sim_figure_t) { return 0; }
