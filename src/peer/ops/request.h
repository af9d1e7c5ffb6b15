// A caller's collective operation as the engine sees it, and its outcome for the caller.
//
// The caller's thread fills in the request and later reads the outcome. In between, the request belongs to the I/O thread.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "kernel/copy.h"
#include "op/streams.h"
#include "peer/memory/mapped_buffer.h"
#include "peer/memory/range_set.h"
#include "peer/memory/residual.h"
#include "peer/memory/undo.h"
#include "wire/frame.h"
#include "wire/repair.h"

namespace pccl::peer {

class DeviceCall;
class SparseInput;
class SparseOnDevice;

/// The processor that combines data in the memory of a device. Values equal those of the C API.
enum class ReduceOn : std::uint8_t { automatic = 0, host, device };
inline constexpr int kReduceOns = 3;

/// The caller's settings for buffers in the memory of a device.
struct DeviceUse {
    device::Place place;     ///< of both buffers
    void *stream = nullptr;  ///< its present work produces the input. Null: the input is ready
    bool ordered = false;    ///< the result is valid for later work of `stream`, and the caller does not wait for the last copies
    ReduceOn reduce_on = {};  ///< as requested
};

/// Why an operation that requires finite elements must fail.
inline std::string refusal_of(std::size_t element) {
    return "element " + std::to_string(element) +
           " of sendbuff is infinite or not a number. Correct it, or let this peer contribute zeros";
}

/// The part of a buffer that goes to one member of an exchange, or comes from it.
struct Part {
    PeerId peer;
    op::Span span;
};
using Parts = std::vector<Part>;

/// Returns the span of this peer's part; empty if it has none.
inline op::Span part_of(const Parts &parts, PeerId peer) {
    const auto found = std::ranges::find(parts, peer, &Part::peer);
    return found == parts.end() ? op::Span{} : found->span;
}

struct ReduceRequest {
    op::OperationSpec spec;
    ConstBufferView send;       ///< the elements inputs() of the whole buffer
    BufferView recv;            ///< the elements outputs() of the whole buffer
    Parts sends, receives;      ///< of an exchange: the parts of `send` by receiver, and those of `recv` by sender
    PeerId self;                ///< of an exchange: this member
    op::Span own_part;          ///< the part that this member owns, if an argument covers only that
    DeviceUse use;              ///< of a device
    bool makes_links = false;   ///< without a mesh, it requests the links of a grid; equal at all members
    bool check_finite = false;  ///< the operation fails at all members if an input element is not finite
    std::string refusal;        ///< why the operation must fail; empty if nothing forbids it
    std::shared_ptr<const SparseInput> sparse;         ///< of a sparse all-reduce: what is sent, in place of `send`
    std::shared_ptr<SparseOnDevice> sparse_on_device;  ///< takes the result, in place of `recv`; or null
    double factor = 1;                                 ///< this member's input is multiplied by it
    MappedBuffer scaled;                               ///< the product, if `factor` is not 1: `send` then refers to it
    MappedBuffer original;                             ///< the input before that, if the result overwrites it

    op::Streams *streams = nullptr;  ///< takes results and can make the input, in place of `send`; or null
    bool expendable = false;         ///< in place on a device: the caller does not need its input after a failure
    bool keeps_recv = false;         ///< a failure restores `recv`, although that holds no input
    bool attended = false;           ///< it is small, and its call returns only when it has ended

    bool makes_input() const { return streams && streams->makes_input(); }

    /// The elements of the whole buffer that `send` and `recv` hold.
    op::Span inputs() const { return spec.exchanges() ? up_to_end_of(sends) : covered(spec.input()); }
    op::Span outputs() const { return spec.exchanges() ? up_to_end_of(receives) : covered(spec.output()); }
    /// Sets both views. `spec` and `own_part` must be set before.
    void set_buffers(const void *sendbuff, void *recvbuff) {
        send = {sendbuff, in_bytes(inputs().count)};
        recv = {recvbuff, in_bytes(outputs().count)};
    }
    /// The memory from `element` of the whole buffer on: to read the input, to read the result, to write the result. The host
    /// does not access it if has_device_steps().
    const std::byte *input(std::size_t element) const { return send.read(in_bytes(element - inputs().begin)); }
    const std::byte *result(std::size_t element) const { return recv.read(in_bytes(element - outputs().begin)); }
    std::byte *output(std::size_t element) const { return recv.write(in_bytes(element - outputs().begin)); }
    /// True if the receive buffer has a place for this span.
    bool holds_result(op::Span span) const { return span.begin - outputs().begin < outputs().count; }
    /// Writes a span of the result.
    void store(op::Span span, const std::byte *values) const {
        recv.copy_from(in_bytes(span.begin - outputs().begin), values, in_bytes(span.count));
    }

    /// Whether results are written straight to memory: the cache would not hold all of them until the program reads them.
    bool past_cache() const { return kernel::exceeds_cache(recv.bytes()); }

    std::shared_ptr<Residual> residual;  ///< with error feedback: added to the input
    ResidualMemory next_residual;        ///< with error feedback
    ConstBufferView callers_residual;    ///< with error feedback in memory of the caller; otherwise empty
    BufferView callers_next_residual;
    double error_decay = 1;  ///< with error feedback: the part of the residual that is added

    /// The error feedback of the elements from `element` on.
    kernel::Feedback feedback(std::size_t element) const {
        if (!residual) return {};
        const std::size_t offset = element * residual->element_bytes();
        return {residual->now() + offset, next_residual.get() + offset, error_decay};
    }

    std::size_t in_bytes(std::size_t elements) const { return elements * op::size_of(spec.type); }
    std::size_t bytes() const { return in_bytes(spec.count); }
    /// True if its frames cost more than their bytes, and fit the buffers of idle sockets.
    bool is_small() const { return std::max({bytes(), send.bytes(), recv.bytes()}) <= std::size_t{128} << 10; }
    /// True if the input and the result of each element have the same address.
    bool in_place() const {
        return !spec.exchanges() && !streams &&
               send.address() - in_bytes(inputs().begin) == recv.address() - in_bytes(outputs().begin);
    }
    bool repairs() const { return spec.on_peer_loss == op::LossPolicy::repair; }
    /// True if a chunk replaces its input as a whole when it becomes final, and no copy of the input is saved: final chunks stay.
    bool keeps_finals_in_place() const { return in_place() && repairs(); }

    /// The elements whose input the result overwrites. Their input is copied to `undo` first. Without a reduction and without
    /// quantization the result is equal to the input, so nothing needs a copy.
    op::Span overwritten() const {
        if (keeps_recv) return outputs();
        const bool changes = spec.combines() || spec.quantized();
        return !in_place() || !changes ? op::Span{} : spec.has_own_part() ? own_part : covered(op::Extent::whole);
    }
    bool overwrites(op::Span span) const {
        const auto all = overwritten();
        return span.begin >= all.begin && span.begin - all.begin < all.count;
    }
    /// Copies the input of a span that is about to be overwritten.
    void save(op::Span span, bool read_soon = false) { save_later(span, read_soon)(); }
    [[nodiscard]] UndoLog::Copy save_later(op::Span span, bool read_soon = false) {
        return undo.save_later(in_bytes(span.begin - overwritten().begin), in_bytes(span.count), read_soon);
    }
    const std::byte *saved(std::size_t element) const { return undo.at(in_bytes(element - overwritten().begin)); }
    void begin_undo() {
        if (const auto span = overwritten(); span.count > 0) undo.begin({output(span.begin), in_bytes(span.count)});
    }

    /// Copies the part that this member keeps for itself, in an exchange in host memory.
    void copy_own_part() const {
        const op::Span from = part_of(sends, self), to = part_of(receives, self);
        if (from.count == 0 || to.count == 0) return;
        (past_cache() ? kernel::copy_past_cache : kernel::copy_by_vectors)(output(to.begin), input(from.begin),
                                                                           in_bytes(to.count));
    }

    /// After a failure: the buffer gets back the input that was there before it was scaled.
    void restore_original() const {
        const std::size_t skipped = in_bytes(outputs().begin - inputs().begin);
        if (original.get()) recv.copy_from(0, original.get() + skipped, in_bytes(outputs().count));
    }

    struct CallersBuffers {
        ConstBufferView send;
        BufferView recv;
    };
    std::shared_ptr<DeviceCall> device;      ///< null: the caller's buffers are in host memory
    std::optional<CallersBuffers> mirrored;  ///< It is set if `send` and `recv` are the host's copies of these buffers.
    Status device_failure;                   ///< The device has failed before the operation was posted.
    bool has_device_steps() const { return device && !mirrored; }
    CallersBuffers callers() const { return mirrored.value_or(CallersBuffers{send, recv}); }

    bool overlaps_itself() const {
        return !in_place() && send.overlaps(recv) && any_written([this](ConstBufferView memory) { return reads(memory); });
    }
    BuffersInUse::Buffers buffers() const {
        return {{callers().send, callers_residual}, {callers().recv, callers_next_residual}};
    }
    /// True if one request writes memory that the other one reads or writes.
    bool overlaps(const ReduceRequest &o) const { return uses_result_of(o) || o.uses_result_of(*this); }

    /// The engine sets it when it has accepted the buffers. Null: nobody waits for that.
    std::atomic<bool> *accepted = nullptr;

    // The outcome.
    std::uint64_t tx_bytes = 0, rx_bytes = 0;  ///< bytes on the wire, headers included
    std::uint64_t tx_saved = 0;                ///< bytes that compression saved in `tx_bytes`
    std::uint32_t world = 0;                   ///< members
    op::Algorithm algorithm{};                 ///< chosen; `automatic` if the operation never started
    std::size_t lanes = 0;                     ///< lanes of the link to the successor when the operation started
    std::size_t chunk_elements = 0;            ///< elements of the largest chunk
    bool reduced_on_device = false;            ///< a device did the arithmetic
    std::uint64_t device_copied = 0;           ///< bytes copied between the host and a device
    UndoLog undo;
    op::FinalRanges finals;            ///< with repair: elements that are final, whichever member is lost later
    std::uint32_t repairs_made = 0;    ///< epochs after the first in which the operation continued
    std::uint64_t tx_before_loss = 0;  ///< `tx_bytes` at the first loss

private:
    /// An exchange uses only its parts of a buffer, so other memory can lie between them.
    template <class Test> bool any_part(ConstBufferView buffer, const Parts &parts, const Test &test) const {
        if (!spec.exchanges()) return test(buffer);
        return std::ranges::any_of(parts, [&](const Part &part) {
            return part.span.count > 0 &&
                   test(ConstBufferView(buffer.read(in_bytes(part.span.begin)), in_bytes(part.span.count)));
        });
    }
    template <class Test> bool any_written(const Test &test) const { return any_part(callers().recv, receives, test); }
    bool reads(ConstBufferView memory) const {
        return any_part(callers().send, sends, [memory](ConstBufferView part) { return part.overlaps(memory); });
    }
    bool uses(ConstBufferView memory) const {
        return reads(memory) || any_written([memory](ConstBufferView part) { return part.overlaps(memory); }) ||
               memory.overlaps(callers_residual) || memory.overlaps(callers_next_residual);
    }
    bool uses_result_of(const ReduceRequest &other) const {
        return other.any_written([this](ConstBufferView part) { return uses(part); }) || uses(other.callers_next_residual);
    }
    static op::Span up_to_end_of(const Parts &parts) {
        std::size_t end = 0;
        for (const Part &part : parts)
            end = std::max(end, part.span.begin + part.span.count);
        return {0, end};
    }
    op::Span covered(op::Extent extent) const { return extent == op::Extent::own ? own_part : op::Span{0, spec.count}; }
};

}  // namespace pccl::peer
