// The functions of CUDA's runtime and driver that PCCL and its tests call, for two emulated GPUs. The library is named
// libcuda.so.1, and is linked in place of the runtime. A function that is missing here is an error of the linker.
//
// EMULATOR_DRIVER is the version of CUDA that the driver supports, and EMULATOR_MAJOR and EMULATOR_MINOR the GPUs' compute
// capability. With EMULATOR_POOLS=0, the GPUs report no memory pools, as virtual GPUs do. EMULATOR_MEMORY_MIB is the memory of
// both GPUs together. EMULATOR_EXCLUSIVE names a lock file: as in exclusive mode, only one process may then have a context.
// emulator_count() returns how often something has happened: "context N", "allocation", "stream", "urgent
// stream", "kernel load", "launch", "copy", "stream wait" and "device-wide wait". "device bytes" are those allocated now.
// "own wait" and "own copy" count the calling thread alone, and so does "own stall", which is a wait for the default stream
// or for work that had not ended. "pinned bytes" are those allocated now. fault.h has the variables that make a GPU faulty.
//
// A copy on a stream of another device is refused, as CUDA does for the memory of its pools without peer access.
#include <cuda.h>
#include <cuda_runtime_api.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <memory>
#include <thread>
#include <utility>

#include "context.h"
#include "fault.h"
#include "machine.h"
#include "memory.h"
#include "stop.h"
#include "stream.h"

using namespace emulator;

struct CUevent_st {
    int device = 0;
    Stream *stream = nullptr;  ///< null: never recorded
    std::uint64_t point = 0;

    void await() const {
        if (stream) stream->await(point);
    }
};

struct CUctx_st {
    int device;
};

namespace {

constexpr int kMostUrgent = -5;
constexpr cudaError_t kCaptured = cudaErrorStreamCaptureUnsupported;
std::array<CUctx_st, kDevices> contexts{{{0}, {1}}};

Stream &stream_of(cudaStream_t handle) {
    const auto device = static_cast<std::size_t>(current_device());
    if (handle == cudaStreamPerThread) {
        thread_local const std::array own{&Stream::make(0), &Stream::make(1)};
        return *own.at(device);
    }
    if (handle != nullptr && handle != cudaStreamLegacy) return *reinterpret_cast<Stream *>(handle);
    static const std::array legacy{&Stream::make(0), &Stream::make(1)};
    return *legacy.at(device);
}

/// The result of a call that has no error of its own.
cudaError_t outcome() { return !has_failed ? cudaSuccess : has_asserted ? cudaErrorAssert : cudaErrorLaunchFailure; }

cudaError_t queue(cudaStream_t handle, std::function<void()> work) {
    Stream &stream = stream_of(handle);
    if (stream.captures) stop("unknown: work in a graph");
    if (has_failed) return outcome();
    stream.add([work = std::move(work)] {
        if (!has_failed) work();
    });
    return cudaSuccess;
}

cudaError_t provide(void **address, Kind kind, int device, std::size_t bytes) {
    if (breaks_capture()) return kCaptured;
    if (has_failed) return outcome();
    count_slow("allocation");
    const bool fits =
        kind != Kind::device || (allocated_bytes(kind) + bytes) >> 20 < std::size_t(setting("EMULATOR_MEMORY_MIB", 1 << 20));
    *address = fits ? allocate(kind, device, bytes) : nullptr;
    return *address ? cudaSuccess : cudaErrorMemoryAllocation;
}

cudaError_t free_now(void *address) {
    if (breaks_capture()) return kCaptured;
    count_slow("device-wide wait");
    Stream::await_device(current_device());
    release(address);
    return cudaSuccess;
}

Allocation allocation_of(const void *address) { return allocation_at(reinterpret_cast<std::uintptr_t>(address)); }

/// A kernel is loaded on a device when it is first used there.
struct Function {
    const char *module = nullptr;
    std::string name;
    std::array<bool, kDevices> loaded{};
    std::unique_ptr<Kernel> kernel;  ///< from its first launch on
};

struct Functions {
    std::mutex mutex;
    std::map<const void *, Function> by_stub;
};

Functions &functions() {
    static auto *const all = new Functions;
    return *all;
}

const Kernel *load(const void *stub, bool launches) {
    const std::lock_guard lock(functions().mutex);
    Function &function = functions().by_stub.at(stub);
    if (!std::exchange(function.loaded.at(static_cast<std::size_t>(current_device())), true)) count_slow("kernel load");
    if (launches && !function.kernel) function.kernel = std::make_unique<Kernel>(read_kernel(function.module, function.name));
    return function.kernel.get();
}

}  // namespace

// NOLINTBEGIN(*-reserved-identifier,cert-dcl*,*-inconsistent-declaration-parameter-name): NVIDIA has chosen the names
extern "C" {

/// The address at which a host function on a stream can act as a kernel.
void *emulator_content(const void *address) { return content_of(address, 1); }

/// Fails all further work, as a kernel of the program does that crashes.
void emulator_crash() { has_failed = true; }

static thread_local long own_waits = 0, own_stalls = 0, own_copies = 0;

static void await_here(const CUevent_st &point) {
    ++own_waits;
    if (point.stream && (point.stream == &stream_of(cudaStreamLegacy) || !point.stream->has_passed(point.point))) ++own_stalls;
    point.await();
}

/// Takes back stalls that a real GPU would not have caused.
void emulator_set_own_stalls(long stalls) { own_stalls = stalls; }

long emulator_count(const char *what) {
    if (std::strcmp(what, "own wait") == 0) return own_waits;
    if (std::strcmp(what, "own stall") == 0) return own_stalls;
    if (std::strcmp(what, "pinned bytes") == 0) return static_cast<long>(allocated_bytes(Kind::pinned));
    if (std::strcmp(what, "own copy") == 0) return own_copies;
    return std::strcmp(what, "device bytes") == 0 ? static_cast<long>(allocated_bytes(Kind::device)) : count_of(what);
}

// ------------------------------------------------------------------------------------------- what the code of nvcc calls --

/// The handle of a module is its text, which is near the beginning of a fat binary that is not compressed.
void **__cudaRegisterFatBinary(void **wrapper) {
    void *const text = ::memmem(wrapper[1], 4096, ".version", 8);
    if (!text) stop("a module without PTX in plain text");
    return static_cast<void **>(text);
}
void __cudaRegisterFatBinaryEnd(void **) {}
void __cudaUnregisterFatBinary(void **) {}
void __cudaRegisterFunction(void **module, const void *stub, const char *name) {
    const std::lock_guard lock(functions().mutex);
    functions().by_stub[stub] = {reinterpret_cast<const char *>(module), name, {}, {}};
}
void __cudaGetKernel() { stop("unknown: a launch with <<<>>>"); }
void __cudaLaunchKernel() { stop("unknown: a launch with <<<>>>"); }
void __cudaPopCallConfiguration() { stop("unknown: a launch with <<<>>>"); }

// ---------------------------------------------------------------------------------------------------------------- driver --

CUresult cuPointerGetAttribute(void *data, CUpointer_attribute attribute, CUdeviceptr address) {
    if (has_failed) return CUDA_ERROR_LAUNCH_FAILED;
    const Allocation found = allocation_at(address);
    if (found.kind == Kind::unknown) return CUDA_ERROR_INVALID_VALUE;
    int &number = *static_cast<int *>(data);
    switch (attribute) {
    case CU_POINTER_ATTRIBUTE_MEMORY_TYPE: number = found.kind == Kind::pinned ? CU_MEMORYTYPE_HOST : CU_MEMORYTYPE_DEVICE; break;
    case CU_POINTER_ATTRIBUTE_IS_MANAGED: number = found.kind == Kind::managed ? 1 : 0; break;
    case CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL: number = found.device; break;
    case CU_POINTER_ATTRIBUTE_CONTEXT:
        *static_cast<CUcontext *>(data) = &contexts.at(static_cast<std::size_t>(found.device));
        break;
    default: stop("unknown attribute of a pointer");
    }
    return CUDA_SUCCESS;
}

CUresult cuCtxGetCurrent(CUcontext *context) {
    *context = this_thread().context == kNoContext ? nullptr : &contexts.at(static_cast<std::size_t>(this_thread().context));
    return CUDA_SUCCESS;
}

CUresult cuCtxSetCurrent(CUcontext context) {
    this_thread().context = context ? context->device : kNoContext;
    return CUDA_SUCCESS;
}

CUresult cuStreamSynchronize(CUstream stream) {
    if (this_thread().context == kNoContext) return CUDA_ERROR_INVALID_CONTEXT;
    return static_cast<CUresult>(cudaStreamSynchronize(stream));
}

// --------------------------------------------------------------------------------------------------------------- devices --

cudaError_t cudaDriverGetVersion(int *version) {
    *version = setting("EMULATOR_DRIVER", CUDART_VERSION);
    return cudaSuccess;
}

cudaError_t cudaGetDeviceCount(int *devices) {
    *devices = kDevices;
    return setting("EMULATOR_DRIVER", CUDART_VERSION) / 1000 < CUDART_VERSION / 1000 ? cudaErrorInsufficientDriver : cudaSuccess;
}

cudaError_t cudaGetDevice(int *device) {
    *device = std::max(this_thread().context, 0);
    return cudaSuccess;
}

cudaError_t cudaSetDevice(int device) {
    select(device);
    return cudaSuccess;
}

cudaError_t cudaGetDeviceProperties(cudaDeviceProp *properties, int device) {
    *properties = {};
    properties->uuid.bytes[0] = static_cast<char>(device);
    std::ranges::copy(std::string_view("emulator"), properties->name);
    properties->major = setting("EMULATOR_MAJOR", 8);
    properties->minor = setting("EMULATOR_MINOR", 0);
    properties->memoryPoolsSupported = setting("EMULATOR_POOLS", 1);
    return cudaSuccess;
}

cudaError_t cudaGetLastError() { return cudaSuccess; }
const char *cudaGetErrorString(cudaError_t error) { return cudaGetErrorName(error); }
const char *cudaGetErrorName(cudaError_t error) {
    switch (error) {
    case cudaErrorInvalidResourceHandle: return "cudaErrorInvalidResourceHandle";
    case cudaErrorAssert: return "cudaErrorAssert";
    case cudaErrorInvalidValue: return "cudaErrorInvalidValue";
    case cudaErrorMemoryAllocation: return "cudaErrorMemoryAllocation";
    case cudaErrorInsufficientDriver: return "cudaErrorInsufficientDriver";
    case cudaErrorLaunchFailure: return "cudaErrorLaunchFailure";
    case kCaptured: return "cudaErrorStreamCaptureUnsupported";
    default: return "another error";
    }
}

// ---------------------------------------------------------------------------------------------------------------- memory --

cudaError_t cudaMalloc(void **address, size_t bytes) { return provide(address, Kind::device, current_device(), bytes); }
cudaError_t cudaMallocManaged(void **address, size_t bytes, unsigned) {
    return provide(address, Kind::managed, current_device(), bytes);
}
cudaError_t cudaHostAlloc(void **address, size_t bytes, unsigned) {
    return provide(address, Kind::pinned, current_device(), bytes);
}
cudaError_t cudaMallocAsync(void **address, size_t bytes, cudaStream_t stream) {
    return provide(address, Kind::device, stream_of(stream).device, bytes);
}

cudaError_t cudaFree(void *address) { return free_now(address); }
cudaError_t cudaFreeHost(void *address) { return free_now(address); }
cudaError_t cudaFreeAsync(void *address, cudaStream_t stream) {
    return breaks_capture() ? kCaptured : queue(stream, [address] { release(address); });
}

cudaError_t cudaPointerGetAttributes(cudaPointerAttributes *attributes, const void *address) {
    constexpr std::array kTypes{cudaMemoryTypeUnregistered, cudaMemoryTypeDevice, cudaMemoryTypeHost, cudaMemoryTypeManaged};
    const Allocation found = allocation_of(address);
    attributes->type = kTypes.at(static_cast<std::size_t>(found.kind));
    attributes->device = found.device;
    return cudaSuccess;
}

cudaError_t cudaMemsetAsync(void *address, int value, size_t bytes, cudaStream_t stream) {
    return queue(stream, [=] { std::memset(content_of(address, bytes), value, bytes); });
}

/// With memory that is not pinned, the call waits.
cudaError_t cudaMemcpyAsync(void *to, const void *from, size_t bytes, cudaMemcpyKind, cudaStream_t handle) {
    Stream &stream = stream_of(handle);
    for (const Allocation &end : {allocation_of(to), allocation_of(from)}) {
        if (end.kind == Kind::device && end.device != stream.device) return cudaErrorInvalidValue;
    }
    queue(handle, [=] { std::memmove(content_of(to, bytes), content_of(from, bytes), bytes); });
    count("copy");
    ++own_copies;
    if (allocation_of(to).kind != Kind::unknown && allocation_of(from).kind != Kind::unknown) return outcome();
    await_here({stream.device, &stream, stream.end()});
    return outcome();
}

// ---------------------------------------------------------------------------------------------------- streams and events --

cudaError_t cudaDeviceGetStreamPriorityRange(int *least, int *greatest) {
    current_device();
    *least = 0;
    *greatest = kMostUrgent;
    return cudaSuccess;
}

cudaError_t cudaStreamCreateWithPriority(cudaStream_t *stream, unsigned flags, int priority) {
    if (flags != cudaStreamNonBlocking) stop("unknown: a stream that waits for the default one");
    if (has_failed) return outcome();
    count("stream");
    if (priority == kMostUrgent) count("urgent stream");
    *stream = reinterpret_cast<cudaStream_t>(&Stream::make(current_device()));
    return cudaSuccess;
}

cudaError_t cudaStreamCreateWithFlags(cudaStream_t *stream, unsigned flags) {
    return cudaStreamCreateWithPriority(stream, flags, 0);
}

cudaError_t cudaStreamDestroy(cudaStream_t stream) {
    stream_of(stream).destroy();
    return cudaSuccess;
}

cudaError_t cudaStreamSynchronize(cudaStream_t handle) {
    if (breaks_capture()) return kCaptured;
    Stream &stream = stream_of(handle);
    await_here({stream.device, &stream, stream.end()});
    return outcome();
}

cudaError_t cudaStreamQuery(cudaStream_t handle) {
    Stream &stream = stream_of(handle);
    if (breaks_capture() || stream.captures) return kCaptured;
    return stream.has_passed(stream.end()) ? outcome() : cudaErrorNotReady;
}

cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned) {
    count("stream wait");
    if (fault_of(current_device()) == "no_wait") return cudaSuccess;
    return queue(stream, [as_now = *event] { as_now.await(); });
}

cudaError_t cudaLaunchHostFunc(cudaStream_t stream, cudaHostFn_t function, void *data) {
    return queue(stream, [=] { function(data); });
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t *event, unsigned) {
    *event = new CUevent_st{current_device()};
    return cudaSuccess;
}

cudaError_t cudaEventDestroy(cudaEvent_t event) {
    delete event;
    return cudaSuccess;
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t handle) {
    Stream &stream = stream_of(handle);
    if (stream.device != event->device) return cudaErrorInvalidResourceHandle;
    if (stream.captures) stop("unknown: an event in a graph");
    *event = {event->device, &stream, stream.end()};
    return outcome();
}

cudaError_t cudaEventQuery(cudaEvent_t event) {
    if (breaks_capture()) return kCaptured;
    return !event->stream || event->stream->has_passed(event->point) ? outcome() : cudaErrorNotReady;
}

cudaError_t cudaEventSynchronize(cudaEvent_t event) {
    if (breaks_capture()) return kCaptured;
    await_here(*event);
    return outcome();
}

// ---------------------------------------------------------------------------------------------------------------- graphs --

cudaError_t cudaStreamBeginCapture(cudaStream_t stream, cudaStreamCaptureMode mode) {
    if (mode != cudaStreamCaptureModeGlobal) stop("unknown mode of a capture");
    stream_of(stream).captures = true;
    begin_capture();
    return cudaSuccess;
}

cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t *graph) {
    stream_of(stream).captures = false;
    *graph = nullptr;
    return end_capture() ? cudaSuccess : cudaErrorStreamCaptureInvalidated;
}

cudaError_t cudaStreamIsCapturing(cudaStream_t stream, cudaStreamCaptureStatus *status) {
    *status = stream_of(stream).captures ? cudaStreamCaptureStatusActive : cudaStreamCaptureStatusNone;
    return cudaSuccess;
}

cudaError_t cudaThreadExchangeStreamCaptureMode(cudaStreamCaptureMode *mode) {
    std::swap(*mode, this_thread().capture_mode);
    return cudaSuccess;
}

// --------------------------------------------------------------------------------------------------------------- kernels --

cudaError_t cudaFuncGetAttributes(cudaFuncAttributes *attributes, const void *stub) {
    *attributes = {};
    load(stub, false);
    return cudaSuccess;
}

cudaError_t cudaLaunchKernel(const void *stub, dim3 blocks, dim3 threads, void **arguments, size_t shared, cudaStream_t stream) {
    if (stream_of(stream).device != current_device()) return cudaErrorInvalidResourceHandle;
    if (blocks.x == 0 || blocks.x > INT32_MAX) return cudaErrorInvalidConfiguration;
    if (shared != 0 || threads.x % 32 != 0 || blocks.y * blocks.z * threads.y * threads.z != 1) stop("unknown shape of a launch");
    count("launch");
    Launch launch{load(stub, true), {}, blocks.x, threads.x, current_device()};
    launch.parameters.resize(launch.kernel->number_offset() + sizeof(Word));
    std::memcpy(launch.parameters.data(), arguments[0], launch.kernel->structure_bytes);
    Word teams = *static_cast<const Word *>(arguments[1]);
    const std::string_view fault = fault_of(launch.device, launch.kernel->name, teams);
    if (fault == "asserts") has_asserted = true;
    if (fault == "fails" || fault == "asserts") return queue(stream, [] { has_failed = true; });
    if (fault == "hangs") return queue(stream, [] { std::this_thread::sleep_for(std::chrono::hours(24)); });
    if (fault == "wrong") --teams;
    std::memcpy(&launch.parameters[launch.kernel->number_offset()], &teams, sizeof teams);
    return queue(stream, [launch = std::move(launch)] { run(launch); });
}

}  // extern "C"
// NOLINTEND(*-reserved-identifier,cert-dcl*,*-inconsistent-declaration-parameter-name)
