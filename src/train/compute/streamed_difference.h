// The pseudo-gradient of parameters on a device, piece by piece as an operation reads it.
//
// An operation reads each element once, and runs through the block of each member in order. So the copy of a piece begins when
// the piece before it is first read, and a piece is dropped when all of it has been read. Other orders only cost more copies.
// Several threads can call read() at once.
#pragma once

#include <cstddef>
#include <memory>
#include <mutex>
#include <vector>

#include "train/compute/device_bus.h"

namespace pccl::train {

/// Computes the pseudo-gradient of parameters on a GPU while an operation reads it, and prefetches the next piece.
class StreamedDifference {
public:
    /// `start` has the parameters at the start of the round, and points to element 0 of the flat state.
    StreamedDifference(DeviceBus &bus, const Fragment &fragment, const float *start);
    ~StreamedDifference() { rewind(); }  // NOLINT(bugprone-exception-escape): Result is read only after its check
    StreamedDifference(const StreamedDifference &) = delete;
    StreamedDifference &operator=(const StreamedDifference &) = delete;

    /// Writes `count` elements of the pseudo-gradient to `out`. `first` counts from the start of the fragment.
    void read(std::size_t first, std::size_t count, float *out);
    /// Drops the pieces that are held, so that another pass over the elements can begin.
    void rewind();
    /// Returns the pseudo-gradient's squared norm, with the bits of sum_of_squares(). It copies only the pieces that have never
    /// been read.
    double squares();

private:
    using Values = std::vector<float>;
    struct Piece {
        enum class State : std::uint8_t { unread, copying, held, used } state = State::unread;
        bool is_measured = false;
        /// The number of the piece's elements that have not been read yet.
        std::size_t left = 0;
        DeviceBus::Copy copy;
        Values values;
        std::mutex mutex;
    };

    std::size_t count_of(std::size_t index) const;
    void fetch(std::size_t index);
    void hold(std::size_t index);

    DeviceBus &bus_;
    const Fragment &fragment_;
    const float *start_;
    std::vector<Piece> pieces_;
    /// The partial sums of squares, which sum_of_lanes() adds up.
    std::vector<float> lanes_;
    std::mutex spare_mutex_;
    std::vector<Values> spare_;
};

}  // namespace pccl::train
