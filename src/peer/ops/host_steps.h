// The steps on chunks whose buffers are in host memory. See chunk_steps.h. Their arithmetic goes through `work`.
//
// The send buffer is only read. A partial result is added in the buffer in which it has arrived, while that is in the cache, and
// is sent on from there. When the pool is crowded, because the successor is slow, it waits in the receive buffer instead. So
// memory stays bounded and this member never stops reading. A final chunk is received straight into the receive buffer, unless it
// is quantized, must become final in one step, or travels on from a copy. Input is saved before anything overwrites it.
//
// If a program writes to its receive buffer while a final chunk is passed on from there, two other members can get different
// values. A complete checksum notices that. Encrypted links need no checksum otherwise, so over them the chunk travels on from a
// copy that the program cannot reach.
#pragma once

#include <vector>

#include "kernel/checked.h"
#include "peer/ops/chunk_steps.h"

namespace pccl::peer {

class HostSteps final : public ChunkSteps {
public:
    HostSteps(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules)
        : ChunkSteps(request, pool, owner, rules) {}

    Intake room_for_partial(Chunk chunk, Form form, bool may_place) override;
    Intake room_for_final(Chunk chunk, Form form, const Onward &onward) override;
    void start(Chunk chunk, Form form, Receivers to, const Send &send) override;
    bool add_and_forward(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send) override;
    void add_and_forward(Chunk chunk, Operands operands, Form form, Receivers to, const Send &send) override;
    bool finish(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send, const Done &done) override;
    void finish(Chunk chunk, Operands operands, const Onward &onward, const Send &send, const Done &done) override;
    void store_and_forward(Chunk chunk, const Arrival &final, Form form, const Onward &onward, const Send &send,
                           const Done &done) override;
    void forward_result(Chunk chunk, Receivers to, const Send &send) override;
    void keep_input(op::Span span) override;
    /// The thread that awaits the operation makes that copy (ReduceRequest::copy_own_part).
    void keep_part(op::Span /*from*/, op::Span /*to*/, const Done &done) override { done(); }
    void put_back(const std::function<bool(std::size_t chunk)> &stays) override;

private:
    /// This member's input to a chunk of a ring. It is at `bytes` after the copy, or after make().
    struct OwnInput {
        const std::byte *bytes = nullptr;
        Buffer held = {};
        UndoLog::Copy copy = {};

        /// A kernel reads the input here, and makes the copy meanwhile.
        const std::byte *source() const { return copy.to ? copy.from : bytes; }
        kernel::Kept kept() const { return {copy.to, copy.past_cache}; }
    };

    std::byte *output(op::Span span) const { return request_.output(span.begin); }
    bool tells_streams() const { return request_.streams && rules_.tells_streams; }
    bool travels_from_copy(op::Span span, Receivers to) const;
    bool checks(const Arrival &partial) const;
    bool is_saved(Chunk chunk) const { return chunk.number < saved_.size() && saved_[chunk.number].count > 0; }
    [[nodiscard]] UndoLog::Copy save_later(Chunk chunk, bool read_soon = false);
    [[nodiscard]] UndoLog::Copy save_for_final(Chunk chunk, bool read_soon = false);
    OwnInput own_input(Chunk chunk);
    OwnInput own_input_to_final(Chunk chunk);
    void make(const OwnInput &input, op::Span span) const;
    void pack_input(op::Span span, std::byte *packed) const;
    void round_streamed(op::Rounding step, op::Span span, std::byte *packed) const;
    void finish_packed(Chunk chunk, const Arrival &partial, Receivers to, const Send &send, const Done &done);
    const std::byte *store(op::Span span, Form form, const std::byte *final, bool read_soon = false) const;
    Payload plain_final(op::Span span, const Buffer &copy, std::uint64_t checksum) const;
    Payload packed_final(op::Span span, const Buffer &packed, const std::byte *kept, std::uint64_t checksum) const;
    void keep_residual(op::Span span) const;

    std::vector<op::Span> saved_;  ///< By chunk, these are the elements that the undo log has.
};

}  // namespace pccl::peer
