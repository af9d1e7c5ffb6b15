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
#include "device/device.h"
#include "train/state/layout.h"

namespace pccl::train {

class DeviceBus {
public:
    /// The most elements of a piece: a chunk of a ring.
    static constexpr std::size_t kPiece = std::size_t{1} << 17U;

    struct Copy {
        device::Memory slot;
        device::Mark end = 0;
        bool is_pinned = true;
    };

    /// `parameters` must outlive this object. `stream`: the program's, or null.
    DeviceBus(const std::vector<Parameter> &parameters, void *stream) : parameters_(parameters), stream_(stream) {}
    ~DeviceBus() { static_cast<void>(drain()); }
    DeviceBus(const DeviceBus &) = delete;
    DeviceBus &operator=(const DeviceBus &) = delete;

    /// Waits for the program's stream. On the program's thread, before the copies of an outer step; a parameter is on a device.
    Status begin(std::size_t members);
    /// Begins to copy the parameters of a piece. `flat` is its first element in the flat state.
    Copy fetch(const Fragment &fragment, std::size_t flat, std::size_t count);
    /// Waits for that copy, and writes `start` minus the parameters to `out`. Both point to the piece's first element.
    void subtract(Copy copy, const Fragment &fragment, std::size_t flat, std::size_t count, const float *start, float *out);
    /// Takes back a slot whose copy may still run.
    void drop(Copy copy);
    /// Begins to copy values to the parameters of a piece.
    void store(const Fragment &fragment, std::size_t flat, std::size_t count, const float *values);
    /// Waits for all copies, and returns the first error.
    Status drain();

private:
    Copy take_slot();
    bool await(device::Mark mark);

    const std::vector<Parameter> &parameters_;
    void *const stream_;
    std::mutex mutex_;  ///< guards the rest
    std::unique_ptr<device::Queue> queue_;
    std::deque<Copy> free_;   ///< each from the end of its last copy on
    std::size_t pinned_ = 0;  ///< slots, free or not
    Status status_;
};

}  // namespace pccl::train
