// One ring operation at one member. The plan is in collective/ring_plan.h. I/O thread only.
//
// A *block* is the part of the buffer that one member owns. A *chunk* is a part of a block that travels as one frame, named by
// its block and its index in the block. header.hop counts the hops of a phase that a chunk has made before this one. A *partial
// result* is a chunk that some members have contributed to (reduce_chunk). A *final* chunk holds the result (gather_chunk).
//
// Among N members, member b+1 starts a chunk of block b with its own input, members b+2 .. b-1 add theirs and forward it, and
// member b finishes it. In the gather phase it continues from member b to b+1 .. b-1, each of which stores and forwards it.
//
// Own chunks of an all-gather are written to the receive buffer when they are started. They count as received from the beginning,
// because every other member depends on their being sent.
//
// After a loss with LossPolicy::repair, the ring carries two kinds of chunks: chunks that are reduced again, in blocks as before,
// and final chunks that some members miss. The latter form one additional block, and each is passed on until no further member
// misses it.
#pragma once

#include <map>
#include <vector>

#include "collective/repair_plan.h"
#include "collective/ring_plan.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class RingOp final : public Operation {
public:
    /// `bytes_in_flight`: bytes that the path to the successor holds. `missing`: final chunks that some members miss.
    RingOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
           const collective::RingPlan &plan, BufferPool &pool, std::size_t bytes_in_flight = 0,
           std::vector<collective::MissingChunk> missing = {});

    /// For a short path. An all-reduce then starts a chunk only when an earlier one has come back, instead of
    /// filling the sockets, where data leave the cache.
    void keep_in_cache(std::size_t window_bytes);

    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override;
    bool produce(Link &link, OutFrame &frame) override;
    bool finished() const override { return finals_ == finals_due_; }
    std::vector<PeerId> waits_for() const override { return finished() ? std::vector<PeerId>{} : std::vector{predecessor_}; }
    void finish_local() override;

private:
    static constexpr std::size_t kSuccessor = 0;  ///< This is its place among the partners.
    static constexpr std::size_t kNever = SIZE_MAX;

    bool take(const Arrival &arrival) override;
    op::FinalRange range_of(std::size_t chunk) const override;

    bool is_missing(std::size_t block) const { return block == plan_.members(); }
    Chunk chunk_of(std::size_t block, std::size_t index) const;
    Form form_of(const wire::FrameHeader &header) const;
    Onward onward(const wire::FrameHeader &final) const;
    ChunkSteps::Send sender(wire::FrameKind kind, std::size_t block, std::size_t index, bool begins_here = false);
    void queue(Payload &&payload, wire::FrameKind kind, std::size_t block, std::size_t index);
    std::size_t start_priority() const;
    bool begin_next();

    collective::RingPlan plan_;
    const PeerId predecessor_;
    const Form input_form_;  ///< A member's input travels in this form, and so does a final chunk.
    std::vector<collective::MissingChunk> missing_;
    std::vector<std::size_t> relays_;       ///< indices in `missing_` that this member holds and its successor misses
    std::size_t relayed_ = 0;               ///< entries of `relays_` that have been begun
    std::vector<std::size_t> first_chunk_;  ///< number of the first chunk of each block, and of the missing chunks
    std::size_t finals_ = 0;                ///< chunks that have become final here
    std::size_t finals_due_ = 0;
    std::size_t pipeline_depth_ = 1;  ///< see RingPlan::send_priority
    std::size_t window_ = SIZE_MAX;   ///< the most chunks that have started here and are not final here
    std::size_t lanes_ = 1;           ///< the lanes to the successor. Each needs chunks in flight, which can exceed `window_`
    std::size_t started_ = 0;         ///< chunks of the first block that have been started
    std::size_t beginning_ = 0;       ///< chunks that begin here, and that the steps have not put into the outbox yet
    std::multimap<std::size_t, Payload> outbox_;  ///< The frame with the lowest send_priority is sent first.
};

}  // namespace pccl::peer
