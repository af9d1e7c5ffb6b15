// Contexts, the current device of each thread, captures of graphs, and counts of what happens. Any thread.
//
// As in CUDA 12 and later, a new thread has no context and uses device 0, and the first call that needs a context makes it.
// EMULATOR_UNUSED_DEVICE names a device on which that ends the process.
#pragma once

#include <cuda_runtime_api.h>

#include <string>

namespace emulator {

inline constexpr int kDevices = 2, kNoContext = -1;

struct ThreadState {
    int context = kNoContext;  ///< its device
    cudaStreamCaptureMode capture_mode = cudaStreamCaptureModeGlobal;
};
ThreadState &this_thread();

/// Makes the context of the device if there is none, and makes it current.
void select(int device);
/// The current device, with a context.
int current_device();

void count(const std::string &what);
long count_of(const std::string &what);
/// As count(), for what can take long on a GPU. On PCCL's I/O thread that ends the process: heartbeats would stop.
void count_slow(const std::string &what);

void begin_capture();
/// False: a call has broken it.
bool end_capture();
/// For a call that CUDA forbids while a graph is captured in the global mode. True: it fails, and the capture with it.
bool breaks_capture();

}  // namespace emulator
