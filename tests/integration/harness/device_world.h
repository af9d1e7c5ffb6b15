// Peers that are threads of the test process, with tensors in the memory of simulated devices. Only for tests that link
// pccl_simulated_device.
#pragma once

#include "device/simulated/simulated_device.h"
#include "harness/thread_world.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <new>
#include <vector>

namespace pccl::itest {

/// Floats in the memory of a simulated device.
class DeviceArray {
public:
    explicit DeviceArray(std::size_t count, float value = 0, int device = 0)
        : count_(count), data_(pccl_sim_allocate(device, count * sizeof(float))) {
        if (!data_) throw std::bad_alloc();
        fill(value);
    }
    ~DeviceArray() { pccl_sim_free(data_); }
    DeviceArray(const DeviceArray &) = delete;
    DeviceArray &operator=(const DeviceArray &) = delete;

    void *get() const { return data_; }
    void fill(float value) {
        const std::vector<float> values(count_, value);
        EXPECT_EQ(pccl_sim_write(data_, values.data(), count_ * sizeof(float)), 0);
    }
    /// The number of elements that differ from `value`.
    std::size_t wrong(float value) const { return count_ - static_cast<std::size_t>(std::ranges::count(read(), value)); }
    std::vector<float> read() const {
        std::vector<float> values(count_);
        EXPECT_EQ(pccl_sim_read(values.data(), data_, count_ * sizeof(float)), 0);
        return values;
    }

private:
    std::size_t count_;
    void *data_;
};

class DeviceWorld : public ThreadWorld {
protected:
    DeviceWorld() { ::setenv("PCCL_CUDA_LIBRARY", PCCL_SIMULATED_DEVICE, 0); }
    ~DeviceWorld() override {
        for (const auto step : {pccl_sim_allocation, pccl_sim_pinned_allocation, pccl_sim_work})
            pccl_sim_fail_next(step, -1);
    }
};

}  // namespace pccl::itest
