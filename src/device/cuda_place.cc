#include "device/cuda_place.h"

#include <atomic>
#include <cstdint>

#include "system/careful_copy.h"
#include "system/libraries.h"

namespace pccl::device {

namespace {

/// cuPointerGetAttribute of libcuda.so.1.
using GetAttribute = int(void *data, int attribute, std::uintptr_t address);

/// Null until the program, or a library that it uses, has loaded NVIDIA's driver.
GetAttribute *get_attribute() {
    static std::atomic<GetAttribute *> known{nullptr};
    if (GetAttribute *const found = known.load(std::memory_order_relaxed)) return found;
    if (void *const found = sys::cuda_function("cuPointerGetAttribute")) known = reinterpret_cast<GetAttribute *>(found);
    return known.load(std::memory_order_relaxed);
}

/// Only after get_attribute() has found the driver.
template <class Function> Function *driver_function(const char *name) {
    return reinterpret_cast<Function *>(sys::cuda_function(name));
}

void set_context(void *context) {
    static auto *const set = driver_function<int(void *)>("cuCtxSetCurrent");
    set(context);
}

}  // namespace

KeptContext::KeptContext() {
    if (!get_attribute()) return;
    static auto *const get = driver_function<int(void **)>("cuCtxGetCurrent");
    get(&context_);
}

KeptContext::~KeptContext() {
    if (get_attribute()) set_context(context_);
}

Status await_by_cuda(const void *address, void *stream) {
    constexpr int kContext = 1;  // of CUpointer_attribute
    GetAttribute *const get = stream ? get_attribute() : nullptr;
    void *owner = nullptr;
    if (get == nullptr || get(&owner, kContext, reinterpret_cast<std::uintptr_t>(address)) != 0) return {};
    const KeptContext context;
    if (!context.exists()) set_context(owner);  // the default streams are those of the current context
    static auto *const synchronize = driver_function<int(void *)>("cuStreamSynchronize");
    const int error = synchronize(stream);
    if (error == 0) return {};
    return Error{pcclInternalError, "the stream of the input cannot be awaited: CUDA's error " + std::to_string(error) +
                                        ". Pass a valid stream that captures no graph"};
}

Place place_by_cuda(const void *address) {
    constexpr int kMemoryType = 2, kIsManaged = 8, kOrdinal = 9;  // of CUpointer_attribute
    constexpr unsigned kDeviceMemory = 2;                         // CU_MEMORYTYPE_DEVICE
    constexpr int kInvalidValue = 1, kNotInitialized = 3;         // of CUresult
    GetAttribute *const get = get_attribute();
    if (get == nullptr) return {};
    const auto at = reinterpret_cast<std::uintptr_t>(address);
    unsigned type = 0, managed = 0;
    int ordinal = 0;
    static std::atomic<int> last_device{0};
    const int error = get(&type, kMemoryType, at);
    // After a kernel has crashed, CUDA can answer with that error. Work on the device then reports it, and the host's memory
    // stays usable for a last save.
    std::byte first{};
    if (error != 0 && error != kInvalidValue && error != kNotInitialized && address &&
        !copy_carefully(&first, static_cast<const std::byte *>(address), 1))
        return {last_device};
    if (error != 0 || type != kDeviceMemory) return {};
    if (get(&managed, kIsManaged, at) == 0 && managed != 0) return {};
    if (get(&ordinal, kOrdinal, at) != 0) return {};
    last_device.store(ordinal, std::memory_order_relaxed);
    return {ordinal};
}

}  // namespace pccl::device
