// The driver of the simulated devices, and the C functions on their memory. See simulated_device.h.
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <thread>

#include "device/body.h"
#include "device/simulated/memory.h"
#include "device/simulated/queue.h"
#include "device/simulated/simulated_device.h"

namespace pccl::device::simulated {

namespace {

Result<Memory> shared(int device, std::size_t bytes) {
    const Result<std::byte *> address = memory().allocate(device, bytes);
    if (!address) return address.error();
    return Memory(*address, [](std::byte *freed) { memory().free(freed); });
}

class SimulatedDriver final : public Driver {
public:
    SimulatedDriver() {
        const char *const wanted = std::getenv("PCCL_SIMULATED_DEVICES");
        if (wanted != nullptr) devices_ = std::atoi(wanted);
    }
    const char *name() const override { return "simulated"; }
    int devices() const override { return devices_; }
    std::string describe(int device) const override { return "simulated device " + std::to_string(device); }
    Place place_of(const void *address) const override { return {memory().device_of(address)}; }
    Result<Memory> allocate(int device, std::size_t bytes) override { return shared(device, bytes); }
    Result<Memory> allocate_pinned(std::size_t bytes) override {
        constexpr double kPinnedBytesPerS = (1U << 30U) / 0.6;
        std::this_thread::sleep_for(std::chrono::duration<double>(static_cast<double>(bytes) / kPinnedBytesPerS));
        return shared(Place::kHost, bytes);
    }
    Result<std::unique_ptr<Queue>> make_queue(int device) override {
        if (device < 0 || device >= devices_) {
            return Error{pcclInvalidArgument, "device " + std::to_string(device) + " does not exist: this process has " +
                                                  std::to_string(devices_) + ". Use memory of one of these"};
        }
        return std::unique_ptr<Queue>(std::make_unique<SimulatedQueue>(device));
    }

private:
    int devices_ = 2;
};

}  // namespace

}  // namespace pccl::device::simulated

using namespace pccl::device;
using simulated::memory;

extern "C" PCCL_SIM_EXPORT Driver *pccl_device_driver(const char *build, char *why, std::size_t why_bytes) {
    if (std::strcmp(build, PCCL_DEVICE_BUILD) != 0) {
        std::snprintf(why, why_bytes, "the simulated device is of build %s, and libpccl of build %s. Build both again",
                      PCCL_DEVICE_BUILD, build);
        return nullptr;
    }
    static auto *const driver = new simulated::SimulatedDriver;  // used by threads until the process ends
    return driver;
}

void *pccl_sim_allocate(int device, size_t bytes) {
    const auto address = memory().allocate(device, bytes);
    return address ? *address : nullptr;
}

void pccl_sim_free(void *address) { memory().free(static_cast<std::byte *>(address)); }

int pccl_sim_write(void *to_device, const void *from, size_t bytes) {
    if (bytes == 0) return 0;
    std::byte *const at = memory().access(to_device, bytes);
    if (at == nullptr) return -1;
    std::memcpy(at, from, bytes);
    return 0;
}

int pccl_sim_read(void *to, const void *from_device, size_t bytes) {
    if (bytes == 0) return 0;
    const std::byte *const at = memory().access(from_device, bytes);
    if (at == nullptr) return -1;
    std::memcpy(to, at, bytes);
    return 0;
}

void pccl_sim_fail_next(pccl_sim_step_t step, int more) { memory().failure(step).set(more); }

void pccl_sim_delay_kernels(unsigned delay_us) { memory().kernel_delay_us = delay_us; }

void pccl_sim_kill_at(const void *address) { memory().kill_at(address); }

uint64_t pccl_sim_figure(pccl_sim_figure_t figure) { return memory().figure(figure); }
