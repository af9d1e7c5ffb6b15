// One sparse all-reduce at one member: each member sends its entries of a piece to the piece's owner, which merges those of all
// members in the order of the ring and sends the result to everybody. The pieces are in collective/sparse_plan.h, the packed form
// in kernel/sparse.h. I/O thread only.
//
// It takes two one-way delays. A member sends its own entries once; it receives results that are at most as long as the buffer in
// the format of the values, however many members there are. An owner merges a piece when it has the entries of all members, and
// holds them until then. If some members have no link, all frames travel along the ring instead, and every member passes on those
// for others.
//
// Only well-formed entries are merged. Others fail the operation at every member, and the error names their sender.
#pragma once

#include <deque>
#include <vector>

#include "collective/sparse_plan.h"
#include "peer/link/link_table.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class SparseOp final : public Operation {
public:
    /// `full_mesh`: every two members have a link.
    SparseOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
             bool full_mesh, BufferPool &pool, LinkTable &links);

    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override { return Intake::take(pool_.get(header.bytes)); }
    bool produce(Link &link, OutFrame &frame) override;
    bool finished() const override { return finals_ == plan_.pieces(); }
    std::vector<PeerId> waits_for() const override;
    /// A repair merges all pieces again: that sends fewer bytes than to pass on dense results.
    void record_finals() override {}
    bool wake_senders(Link &from) override;

private:
    struct Entries {
        Buffer bytes;
        std::size_t size = 0;
    };
    /// A piece that this member owns.
    struct OwnPiece {
        std::vector<Entries> contributions;  ///< by rank; empty after the merge
        std::size_t arrived = 0;
        bool is_merged = false;
    };
    struct Member {
        std::deque<Payload> outbox;  ///< results, and frames that this member passes on
        std::size_t next = 0;        ///< contributions to pieces below this one have been sent
    };

    bool take(const Arrival &arrival) override;
    std::size_t after(std::size_t rank) const { return (rank + 1) % ring_.size(); }
    std::size_t before(std::size_t rank) const { return (rank + ring_.size() - 1) % ring_.size(); }
    std::size_t piece_of(const wire::FrameHeader &header) const { return header.chunk() * ring_.size() + header.block(); }
    const char *contribution_reject_reason(const wire::FrameHeader &header) const;
    std::span<const std::byte> own_entries(std::size_t piece) const;
    void take_contribution(const wire::FrameHeader &header, const Buffer &keep);
    void merge(std::size_t piece);
    void take_result(std::size_t piece, std::span<const std::byte> packed, PeerId from);
    void pass_on(const Arrival &arrival);
    Payload own_payload(wire::FrameKind kind, std::size_t piece, std::span<const std::byte> bytes, const Buffer &keep) const;
    bool skip_to_next(std::size_t to);

    const std::vector<PeerId> ring_;  ///< the members by rank
    std::size_t rank_;
    collective::SparsePlan plan_;
    const bool full_mesh_;
    BufferPool &pool_;
    LinkTable &links_;
    std::vector<Member> members_;  ///< by rank
    std::vector<OwnPiece> own_;    ///< piece i * N + rank
    std::vector<bool> arrived_;    ///< per piece and rank of the sender: its entries have arrived here
    std::vector<bool> final_;      ///< per piece: its result is in the receive buffer
    std::size_t finals_ = 0;
    bool news_for_all_ = false;  ///< there are new frames for every member
};

}  // namespace pccl::peer
