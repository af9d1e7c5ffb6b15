// The block of memory for the outer state: allocated in host memory or on a device, provided by the caller, or a file mapped into
// memory. Aligned to 64 bytes. Zeroed, except on a device. Allocated pages take no memory until they are written.
#pragma once

#include <atomic>
#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <thread>
#include <vector>

#include "base/result.h"
#include "device/device.h"
#include "system/files.h"

namespace pccl::train {

class Memory {
public:
    Memory() = default;
    ~Memory();
    Memory(const Memory &) = delete;
    Memory &operator=(const Memory &) = delete;
    Memory(Memory &&other) noexcept { *this = std::move(other); }
    /// `other` gets the earlier memory, and frees it.
    Memory &operator=(Memory &&other) noexcept;

    Status allocate(std::size_t bytes);
    Status allocate_on(device::Place device, std::size_t bytes);
    /// Uses the caller's `buffer`, which must have at least `bytes` and must outlive this object.
    Status use(void *buffer, std::size_t buffer_bytes, std::size_t bytes);
    /// Maps a file, which is created or overwritten.
    Status map(const std::string &path, std::size_t bytes);

    /// The next `count` unused floats. `count` must be a multiple of 16.
    float *take(std::size_t count);
    /// Gives the whole pages of these floats back to the system, if this object has allocated them in host memory.
    void release(float *first, std::size_t count);
    /// Lets a thread give these floats their physical pages, if this object has allocated them in host memory. Their content does
    /// not change, and they can be used meanwhile. Call it at most once.
    void touch_in_background(std::vector<std::span<float>> buffers);
    /// True in the child of a fork, which does not inherit allocated host memory.
    bool is_lost() const;

private:
    struct Toucher {
        std::atomic<bool> must_stop = false;
        std::thread thread;
    };

    std::unique_ptr<Toucher> toucher_;
    std::byte *data_ = nullptr;
    device::Memory on_device_;  ///< holds `data_` if it is on a device
    FileFd file_;               ///< holds the lock of a mapped file
    std::size_t taken_ = 0;
    std::size_t mapped_bytes_ = 0;
    bool anonymous_ = false;
    int owner_ = 0;  ///< the process that has allocated it
};

}  // namespace pccl::train
