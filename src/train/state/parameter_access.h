// The caller's parameters, as code of the host reads and writes them. Parameters on a device pass through pinned memory in parts:
// one part is copied while another is used.
//
// After an error of a device, the elements are undefined: callers check status() before results leave this peer. One thread.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "base/result.h"
#include "device/copy.h"
#include "train/state/layout.h"

namespace pccl::train {

/// Elements of a parameter in host memory.
struct Range {
    const Parameter &parameter;
    std::size_t flat;   ///< position of the first one in the flat state
    std::size_t count;  ///< number of elements
    void *elements;
};

enum class Access : std::uint8_t {
    read,
    write,  ///< the visitor writes every element
    update  ///< the visitor reads and writes every element
};

/// Elements that are in a slot together with others.
struct SlotRun {
    const Parameter *parameter;
    std::size_t first, flat, count;
    std::size_t offset;  ///< in the slot
    std::size_t bytes;
};

/// The program copies ranges of the parameters whose memory the library cannot use. Only within the program's own calls.
struct RangeMover {
    std::span<std::byte> slot;
    std::function<Status(const std::vector<SlotRun> &, bool to_parameters)> move;
};

class ParameterAccess {
public:
    /// `parameters` must outlive this object; their addresses may change between two visits. `stream`: the program's, or null.
    ParameterAccess(const std::vector<Parameter> &parameters, void *stream) : parameters_(parameters), stream_(stream) {}

    /// Calls `visitor` with all elements of the fragment, in the order of the flat state, until it returns false. Afterwards the
    /// parameters on devices have their new values.
    void visit(const Fragment &fragment, Access how, const std::function<bool(const Range &)> &visitor);
    /// As visit(), with all ranges that are in host memory at one time. After `false`, their values are undefined.
    using BatchVisitor = std::function<bool(const std::vector<Range> &)>;
    void visit_batches(const Fragment &fragment, Access how, const BatchVisitor &visitor);
    /// As visit(), on several threads. `body` returns the first element of its range that is not finite, or the range's count.
    /// Returns the first such element of the fragment, or the fragment's count.
    std::size_t visit_in_parallel(const Fragment &fragment, Access how, const std::function<std::size_t(const Range &)> &body);

    /// Makes the slots, which the first visit of a parameter on that device does otherwise. False: see status().
    bool open(device::Place place);

    /// Later visits wait for this stream.
    void use_stream(void *stream) { stream_ = stream; }

    /// The first error of a device.
    const Status &status() const { return status_; }

private:
    static constexpr std::size_t kSlotBytes = std::size_t{4} << 20;

    struct Slot {
        device::Memory memory;
        std::unique_ptr<device::CopyQueue> copies;
    };
    using Run = SlotRun;
    using Batch = std::vector<Run>;

    void copy(Slot &slot, const Run &run, bool to_parameter);
    bool drain(Slot &slot);
    std::vector<Batch> batches_of(std::span<const Segment> segments, std::size_t slot_bytes) const;
    bool visit_direct(std::span<const Segment> segments, Access how, const BatchVisitor &visitor);
    bool visit_staged(std::span<const Segment> segments, Access how, const BatchVisitor &visitor);
    bool visit_moved(std::span<const Segment> segments, Access how, const BatchVisitor &visitor);

    const std::vector<Parameter> &parameters_;
    void *stream_;
    std::array<Slot, 2> slots_;  ///< from the first visit of a parameter on a device on
    Status status_;
};

/// Waits for the work on `stream` if a parameter is in managed or pinned memory, which the host reads without a queue.
Status await_host_parameters(const std::vector<Parameter> &parameters, void *stream);

}  // namespace pccl::train
