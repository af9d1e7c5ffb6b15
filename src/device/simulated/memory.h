// The memory of all simulated devices, and pinned host memory.
//
// Memory of a device is mapped twice. The program gets the address of a mapping without access rights, so that a stray access is
// a fault. Kernels and copies use the other mapping. Any thread.
#pragma once

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <map>
#include <mutex>

#include "base/result.h"
#include "device/simulated/simulated_device.h"

namespace pccl::device::simulated {

/// A step that tests can make fail: counts down, and is true once.
class Failure {
public:
    void set(int more) { left_.store(more < 0 ? kNever : more); }
    bool now() { return left_.load() != kNever && left_.fetch_sub(1) == 0; }

private:
    static constexpr int kNever = -1'000'000'000;
    std::atomic<int> left_{kNever};
};

class DeviceMemory {
public:
    /// `device` is Place::kHost for pinned memory.
    Result<std::byte *> allocate(int device, std::size_t bytes);
    void free(std::byte *address);

    /// The device of an address. Place::kHost: all other memory.
    int device_of(const void *address) const;
    /// True if the whole range is in one allocation of pinned memory.
    bool is_pinned(const void *address, std::size_t bytes) const;
    /// The address by which the simulator accesses a range of `device` or of pinned memory. Null: the range is not inside one
    /// allocation of these.
    std::byte *access(int device, const void *address, std::size_t bytes) const;
    /// As access(), for any device.
    std::byte *access(const void *address, std::size_t bytes) const;

    std::uint64_t figure(pccl_sim_figure_t which) const { return figures_[which].load(); }
    void count_copy(bool to_host, std::uint64_t bytes) {
        figures_[to_host ? pccl_sim_bytes_to_host : pccl_sim_bytes_to_device] += bytes;
        ++figures_[to_host ? pccl_sim_copies_to_host : pccl_sim_copies_to_device];
    }
    void count_launch() { ++figures_[pccl_sim_launches]; }
    /// See pccl_sim_kill_at.
    void kill_at(const void *address) { fatal_ = address; }
    /// The bytes at that address, as far as they are in this range.
    std::uint64_t fatal_value(const void *range, std::size_t bytes) const;
    /// See pccl_sim_delay_kernels.
    std::atomic<unsigned> kernel_delay_us{0};
    Failure &failure(pccl_sim_step_t step) { return failures_[step]; }

private:
    struct Allocation {
        std::size_t bytes;
        std::size_t mapped;
        int device;
        std::byte *own;  ///< the simulator's mapping
    };
    using Allocations = std::map<std::uintptr_t, Allocation>;

    /// The allocation that holds the address, or its end if `bytes` is 0.
    Allocations::const_iterator find(const void *address, std::size_t bytes) const;

    mutable std::mutex mutex_;
    Allocations allocations_;
    std::array<std::atomic<std::uint64_t>, 8> figures_{};
    std::array<Failure, 3> failures_;
    std::atomic<const void *> fatal_{nullptr};
};

/// The memory of this process.
DeviceMemory &memory();

}  // namespace pccl::device::simulated
