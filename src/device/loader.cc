// Finds the driver of this process: libpccl_cuda.so in the folder of libpccl, or else by the system's search. PCCL_CUDA_LIBRARY
// names another file, or is "off".
//
// Nothing is loaded before an address or a call needs it, so programs without accelerators do not pay for them. Any thread.

#include <atomic>
#include <cstdlib>
#include <mutex>
#include <string_view>

#include "device/body.h"
#include "device/cuda_place.h"
#include "device/device.h"
#include "system/libraries.h"
#include "system/process.h"

namespace pccl::device {

namespace {

constexpr char kLibrary[] = "libpccl_cuda.so";

const char *named_library() {
    static const char *const name = sys::getenv("PCCL_CUDA_LIBRARY");
    return name != nullptr && *name != '\0' ? name : nullptr;
}

void *open_library(std::string &why) {
    if (!sys::kIsLinux) {
        why = "PCCL accesses the memory of a GPU only on Linux. Pass a copy in host memory";
        return nullptr;
    }
    if (const char *name = named_library()) {
        if (std::string_view(name) == "off") {
            why = "PCCL_CUDA_LIBRARY=off has turned the GPU library off. Clear that variable";
            return nullptr;
        }
        void *const library = sys::load_library(name, why);
        if (library == nullptr)
            why = std::string("PCCL_CUDA_LIBRARY: ") + why + ". Name an existing library, or clear the variable";
        return library;
    }
    void *library = sys::load_library(sys::folder_of_this_code() + kLibrary, why);
    if (library == nullptr) library = sys::load_library(kLibrary, why);
    if (library == nullptr) {
        why = std::string("device memory needs ") + kLibrary + ", which cannot be loaded: " + why +
              ". Build PCCL with PCCL_BUILD_CUDA=ON and install that file in the folder of libpccl.so";
    }
    return library;
}

Driver *open_driver(std::string &why) {
    void *const library = open_library(why);
    if (library == nullptr) return nullptr;
    const auto open = reinterpret_cast<OpenDriver *>(sys::function_of(library, kOpenDriver));
    if (open == nullptr) {
        why = std::string("the device library has no function ") + kOpenDriver + ". Install the one of this version of PCCL";
        return nullptr;
    }
    char reason[512] = "";
    Driver *const driver = open(PCCL_DEVICE_BUILD, reason, sizeof reason);
    if (driver == nullptr) why = reason;
    return driver;  // the library stays loaded: the driver's threads run in it
}

/// The driver of this process, once it is known. `set` replaces what was found.
struct Found {
    std::mutex mutex;
    std::atomic<Driver *> driver{nullptr};
    std::unique_ptr<Driver> owned;
    bool searched = false;
    std::string why;
};

Found &found() {
    static auto *const found = new Found;  // never destroyed: threads may use the driver while the process ends
    return *found;
}

}  // namespace

Driver *driver(std::string *why) {
    Found &now = found();
    if (Driver *const known = now.driver.load(std::memory_order_acquire)) return known;
    const std::lock_guard lock(now.mutex);
    if (!now.searched) {
        now.searched = true;
        now.driver.store(open_driver(now.why), std::memory_order_release);
    }
    if (why != nullptr) *why = now.why;
    return now.driver.load(std::memory_order_relaxed);
}

Place place_of(const void *address) {
    Driver *known = found().driver.load(std::memory_order_acquire);
    if (known == nullptr && named_library() != nullptr) known = driver();
    return known != nullptr ? known->place_of(address) : place_by_cuda(address);
}

void set_driver(std::unique_ptr<Driver> driver) {
    Found &now = found();
    const std::lock_guard lock(now.mutex);
    now.searched = driver != nullptr;
    now.why.clear();
    now.driver.store(driver.get(), std::memory_order_release);
    now.owned = std::move(driver);
}

}  // namespace pccl::device
