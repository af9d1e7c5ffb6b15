// Moves pieces of the parameters between devices and the host through pinned memory, while the host works on other pieces.
//
// Any thread. After an error of a device, pseudo-gradients are not a number, so they enter no average; drain() has the error.
#pragma once

#include <cstddef>
#include <deque>
#include <memory>
#include <mutex>
#include <vector>

#include "base/result.h"
#include "device/copy.h"
#include "train/state/layout.h"

namespace pccl::train {

/// Copies parameters between a GPU and the host in pieces, through a pool of pinned staging buffers (slots).
class DeviceBus {
public:
    /// The most elements in a piece. It equals the size of a chunk in a ring all-reduce.
    static constexpr std::size_t kPiece = std::size_t{1} << 17U;

    /// A staging buffer, and the point in the device's queue at which the last copy that uses it ends.
    struct Copy {
        device::Memory slot;
        device::Mark end = 0;
        bool is_pinned = true;
    };

    /// `parameters` must outlive this object. `stream` is the GPU stream of the program, or null.
    DeviceBus(const std::vector<Parameter> &parameters, void *stream) : parameters_(parameters), stream_(stream) {}
    ~DeviceBus() { static_cast<void>(drain()); }
    DeviceBus(const DeviceBus &) = delete;
    DeviceBus &operator=(const DeviceBus &) = delete;

    /// Allocates the staging buffers, and waits for the program's stream. Call it on the program's thread before the copies of an
    /// outer step. At least one parameter must be on a device.
    Status begin(std::size_t members);
    /// Begins to copy the parameters of a piece. `flat` is its first element in the flat state.
    Copy fetch(const Fragment &fragment, std::size_t flat, std::size_t count);
    /// Waits for a copy that fetch() has begun, and writes `start` minus the parameters to `out`. Both point to the piece's first
    /// element.
    void subtract(Copy copy, const Fragment &fragment, std::size_t flat, std::size_t count, const float *start, float *out);
    /// Returns a staging buffer to the pool, although its copy may still run.
    void drop(Copy copy);
    /// Begins to copy `count` values into the fragment's parameters on the GPU, from element `flat` on.
    void store(const Fragment &fragment, std::size_t flat, std::size_t count, const float *values);
    /// Waits for all copies, and returns the first error.
    Status drain();

private:
    Copy take_slot();
    bool await(device::Mark mark);
    void note(Status outcome);

    const std::vector<Parameter> &parameters_;
    void *const stream_;
    /// Guards the fields below.
    std::mutex mutex_;
    std::unique_ptr<device::CopyQueue> copies_;
    /// The unused staging buffers. Each can be reused once its last copy has ended.
    std::deque<Copy> free_;
    /// The number of pinned staging buffers, including those in use.
    std::size_t pinned_ = 0;
    Status status_;
};

}  // namespace pccl::train
