// The steps that an operation makes on a chunk, wherever its buffers are. Only the I/O thread uses them.
//
// An operation says which chunk goes where. The steps decide where a chunk lands, save the input that a result overwrites,
// quantize, and compute checksums. host_steps.h has the body for host memory, and device_steps.h that for the memory of a device.
// Both give the same bits.
//
// A step calls `send` for each form in which the chunk travels on, and then `done` once the chunk is final in the receive buffer.
// It can do so before it returns, or when a worker or a device has done the work. It calls nothing after cancel().
#pragma once

#include <functional>
#include <memory>
#include <vector>

#include "peer/link/lane.h"
#include "peer/memory/buffer_pool.h"
#include "peer/ops/chunk_work.h"
#include "peer/ops/sums.h"

namespace pccl::peer {

/// The memory that the payload of a sent frame came from.
struct Source {
    enum class Memory {
        none,      ///< this frame was not sent
        gone,      ///< memory of the library that has been reused
        library,   ///< memory of the library: the program does not write to it
        sendbuff,  ///< the caller's send buffer
        recvbuff,  ///< the caller's receive buffer
    } memory = Memory::none;
    const std::byte *bytes = nullptr;

    bool is_callers() const { return memory == Memory::sendbuff || memory == Memory::recvbuff; }
};

struct Chunk {
    op::Span span;
    std::size_t number = 0;  ///< An operation numbers its chunks from 0.
};

/// A chunk that has arrived, in the memory that the steps had chosen for it or in that of the library.
struct Arrival {
    const wire::FrameHeader &header;
    std::byte *bytes = nullptr;
    Buffer keep;           ///< It is null unless the bytes are in a buffer of the library.
    PackedPtr compressed;  ///< It is null unless the chunk has travelled compressed.
};

/// A chunk that is ready to be sent. The operation adds the address to the header of the frame.
struct Payload {
    OutFrame frame;
    Form form = Form::plain;
    Source::Memory memory = Source::Memory::library;
    /// If the frame holds a copy of a final chunk, this is the chunk in the receive buffer. It can be sent again from there.
    const std::byte *stored = nullptr;
};

/// The links over which a chunk travels on.
struct Receivers {
    std::size_t count = 0;
    bool local = true;    ///< All of them go through shared memory.
    bool guarded = true;  ///< None of them can damage a byte unnoticed.
};

/// The receivers of a final chunk in each form.
struct Onward {
    Receivers plain;
    Receivers packed;
};

/// The properties of an algorithm that its steps depend on.
struct StepRules {
    bool keeps_finals = false;  ///< With LossPolicy::repair, chunks that are final stay so after a loss.
    bool adds_on_host = false;  ///< The host does the arithmetic, even if the buffers are in the memory of a device.
    bool rounds_inputs = true;  ///< Error feedback applies where an input is quantized, and not only where a sum is.
    bool tells_streams = true;  ///< Results are handed to ReduceRequest::streams, in the form in which they arrive.
};

class ChunkSteps {
public:
    using Send = std::function<void(Payload &&)>;
    using Done = std::function<void()>;

    /// `owner` goes with all frames that use memory of the request, so that links can detach them.
    static std::shared_ptr<ChunkSteps> make(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules);
    virtual ~ChunkSteps() = default;

    std::size_t bytes_of(Form form, std::size_t elements) const { return sums_.bytes_of(form, elements); }
    /// Returns how many chunks to start for each of these links before it asks for them. It is 0 if start() sends at once.
    virtual std::size_t lead(std::size_t /*links*/) const { return 0; }

    // These return where a chunk is received. `may_place`: it can wait in the receive buffer, at the place of its final values.
    virtual Intake room_for_partial(Chunk chunk, Form form, bool may_place) = 0;
    virtual Intake room_for_operand(std::size_t bytes) { return Intake::take(pool_.get(bytes)); }
    virtual Intake room_for_final(Chunk chunk, Form form, const Onward &onward) = 0;

    /// Sends this member's input. In a collective that only gathers, the receive buffer gets the values that the others get.
    virtual void start(Chunk chunk, Form form, Receivers to, const Send &send) = 0;
    /// Adds this member's input to a partial result. False: the chunk was damaged on its way, and counts as not received.
    virtual bool add_and_forward(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send) = 0;
    /// Adds the operands, among which is this member's input. The sum has the form `form`.
    virtual void add_and_forward(Chunk chunk, Operands operands, Form form, Receivers to, const Send &send) = 0;
    /// Adds this member's input to the last partial result, and writes the final chunk. False: the chunk was damaged.
    virtual bool finish(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send, const Done &done) = 0;
    /// Adds the operands, and writes the final chunk.
    virtual void finish(Chunk chunk, Operands operands, const Onward &onward, const Send &send, const Done &done) = 0;
    /// Writes a final chunk that has arrived.
    virtual void store_and_forward(Chunk chunk, const Arrival &final, Form form, const Onward &onward, const Send &send,
                                   const Done &done) = 0;
    /// Sends a chunk that was final before this epoch.
    virtual void forward_result(Chunk chunk, Receivers to, const Send &send) = 0;
    /// This member's input is the result, and its residual does not change.
    virtual void keep_input(op::Span span) = 0;
    /// Copies the part of an exchange that this member keeps for itself.
    virtual void keep_part(op::Span from, op::Span to, const Done &done) = 0;
    /// Returns bytes that the library has made, as a payload for any link. `keep` is null if they last as long as the request.
    Payload as_made(std::span<const std::byte> bytes, const Buffer &keep) const;

    /// Continues with all steps that a device has done.
    virtual void look() {}
    /// Waits for all steps, and continues with them. It does not call `advanced`.
    virtual void drain() { work.finish(); }
    virtual void cancel() { work.drop(); }
    /// Restores the input that results have overwritten, except in the chunks that stay.
    virtual void put_back(const std::function<bool(std::size_t chunk)> &stays) = 0;

    ChunkWork work;
    /// A device has done steps, or has failed. The operation may end in this function.
    std::function<void(const Status &)> advanced;

protected:
    ChunkSteps(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules);

    const op::OperationSpec &spec() const { return request_.spec; }
    /// The form of the partial results that a ring passes on, and of its final chunks.
    Form partial_form() const { return spec().quantized() ? Form::packed : Form::wide; }
    Form final_form() const { return spec().quantized() ? Form::packed : Form::plain; }
    /// True if a member's own chunks are part of its result.
    bool only_gathers() const { return !spec().combines() && !spec().exchanges(); }
    /// Returns a sample where that suffices, which is where no link can damage the bytes.
    static std::uint64_t checksum(const std::byte *bytes, std::size_t size, bool sampled);
    /// `memory` says where the bytes are if `keep` is null.
    Payload payload(op::Span span, Form form, const std::byte *bytes, const Buffer &keep, std::uint64_t checksum,
                    Source::Memory memory = Source::Memory::recvbuff) const;

    ReduceRequest &request_;
    BufferPool &pool_;
    const void *const owner_;
    const StepRules rules_;
    const bool finals_stay_;  ///< A final chunk replaces its input in one step, and that input is not saved.
    const Sums sums_;
};

}  // namespace pccl::peer
