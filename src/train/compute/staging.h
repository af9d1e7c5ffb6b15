// A buffer in a GPU's memory, through which a fragment passes on its way to the outer state and back.
//
// Guarantee: the program's stream waits only for take() and correct(), which are passes in the GPU's own memory. The program's
// thread calls everything, except where a function names the worker. The worker uses the buffer only between those two passes.
#pragma once

#include <chrono>
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "train/compute/arithmetic.h"

namespace pccl::train {

/// Holds a copy of one fragment's parameters, and later their correction, in the parameters' own types.
class Staging {
public:
    /// `parameters` must outlive this object. `state` is the place of the outer state. The buffer has room for at most one of
    /// `parts` equal parts of the model.
    Staging(const std::vector<Parameter> &parameters, device::Place state, std::size_t parts = 1)
        : parameters_(parameters), state_(state), parts_of_model_(parts) {}

    /// Makes the queues and pins the memory that the first pass would wait for. It does nothing without parameters on a GPU.
    Status open();
    /// Returns the size of a buffer that holds any fragment's parameters on the GPU, up to that limit.
    std::size_t wanted_bytes(const Layout &layout) const;
    /// Makes later passes use this memory, which must outlive this object. From then on, this object allocates none.
    void lend(std::span<std::byte> memory);
    /// Allocates the buffer unless the program lends one. A full GPU gives a smaller buffer, or none.
    void reserve(const Layout &layout);
    /// Returns whether each fragment fits into the buffer completely.
    bool holds_all(const Layout &layout) const;

    /// Queues the copy of as many of the fragment's first elements as fit, behind the work on `stream`. Later work on the stream
    /// waits for the copy. With a null stream, it returns when the copy has ended.
    Status take(const Fragment &fragment, void *stream);
    /// Returns whether the parameters still have the types and the place that they had at take().
    bool fits_parameters() const;
    /// Subtracts the buffer from the parameters of the last take(). `stream` is used as there.
    Status correct(void *stream);
    /// Calls `then` on a thread of the driver when the GPU has done the work that `stream` holds now.
    void call_after(void *stream, std::function<void()> then);

    /// Returns the elements of the last take() that are in the buffer, as a fragment for values().
    const Fragment &staged() const { return staged_; }
    /// Returns the other elements of the last take(), as a fragment of the program's parameters.
    const Fragment &rest() const { return rest_; }

    /// Waits on the worker for the copy of take(). Returns false if the GPU has not made it within `limit`.
    Result<bool> await_taken(std::chrono::duration<double> limit);
    /// Returns the worker's arithmetic, whose parameters are in the buffer. It exists if staged() has elements.
    Arithmetic &values() { return *values_; }

private:
    device::Place gpu() const;
    void divide(const Fragment &fragment);
    Status make_pass(void *stream, const std::function<void(const Parameter &buffer, void *parameters)> &queue_part);

    const std::vector<Parameter> &parameters_;
    const device::Place state_;
    const std::size_t parts_of_model_;
    bool is_lent_ = false;
    /// The size that reserve() has last tried to allocate.
    std::size_t tried_bytes_ = 0;
    device::Memory owned_;
    std::span<std::byte> memory_;

    /// The parts of the buffer, one for each entry of `sources_`.
    std::vector<Parameter> parts_;
    /// The segments of the program's parameters that are in the buffer.
    std::vector<Segment> sources_;
    Fragment staged_;
    Fragment rest_;
    device::Mark taken_ = 0;
    /// The GPU of `passes_` and `values_`.
    device::Place opened_;
    // These two fields must come last, because their work uses the buffer.
    std::unique_ptr<Arithmetic> values_;
    std::unique_ptr<device::Queue> passes_;
};

}  // namespace pccl::train
