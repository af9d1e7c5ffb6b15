// See gpu.h.
#include "doctor/gpu.h"

#include <dlfcn.h>

#include <array>
#include <cstdlib>
#include <filesystem>

#include "device/device.h"

namespace pccl::doctor {
namespace {

Status add_on(device::Driver &driver, int number) {
    std::array values{1.0F, 2.0F, 3.0F};
    const auto memory = driver.allocate(number, sizeof values);
    if (!memory) return memory.error();
    const auto queue = driver.make_queue(number);
    if (!queue) return queue.error();
    std::byte *const there = memory->get();
    (*queue)->copy(there, values.data(), sizeof values);
    (*queue)->combine({op::Type::f32, op::Op::sum, true, true}, there, there, there, values.size());
    (*queue)->copy(values.data(), there, sizeof values);
    PCCL_TRY((*queue)->drain());
    if (values == std::array{2.0F, 4.0F, 6.0F}) return {};
    return Error{pcclInternalError, "a kernel has computed a wrong sum"};
}

/// WSL2 and some sandboxes have the driver's library without its files in /proc. The library stays loaded for the check.
bool has_nvidia_driver() {
    std::error_code none;
    return std::filesystem::exists("/proc/driver/nvidia/version", none) || dlopen("libcuda.so.1", RTLD_LAZY | RTLD_LOCAL);
}

}  // namespace

std::vector<Finding> check_gpus() {
    const char *const named = std::getenv("PCCL_CUDA_LIBRARY");
    if (!(named && *named) && !has_nvidia_driver()) return {};
    constexpr const char *kOtherwise = "until then, trainers copy through the host, and other calls need tensors in host memory";
    std::string why;
    device::Driver *const driver = device::driver(&why);
    if (!driver) return {{Grade::warning, "GPU", why, kOtherwise}};
    std::vector<Finding> all;
    for (int number = 0; number < driver->devices(); ++number) {
        if (const Status added = add_on(*driver, number); !added)
            all.push_back({Grade::warning, "GPU", added.what(), "hide this GPU from PCCL's processes with CUDA_VISIBLE_DEVICES"});
        else
            all.push_back(
                {Grade::good, "GPU", "a kernel has run on GPU " + std::to_string(number) + ": " + driver->describe(number), ""});
    }
    return all;
}

}  // namespace pccl::doctor
