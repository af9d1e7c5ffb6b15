// One gather, scatter or all-to-all at one member: each member sends a part of its send buffer straight to each receiver, and
// every receiver writes it to its place in the receive buffer. The plan is in collective/exchange_plan.h. I/O thread only.
//
// Sender and receiver of a part agree on its size by their specifications, which differ from pair to pair: `count` is the size
// of the part. Its hash goes with every chunk, so a chunk of a part of another size is never written.
#pragma once

#include <list>
#include <vector>

#include "collective/exchange_plan.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class ExchangeOp final : public Operation {
public:
    ExchangeOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
               const collective::ExchangePlan &plan, BufferPool &pool);

    op::OperationSpec told_to(PeerId partner) const override { return spec_of(part_of(request_.sends, partner)); }
    op::OperationSpec expected_of(PeerId partner) const override { return spec_of(part_of(request_.receives, partner)); }
    std::uint64_t spec_hash_from(PeerId partner) const override;
    std::uint64_t spec_hash_to(PeerId partner) const override;

    void begin() override;
    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override;
    bool produce(Link &link, OutFrame &frame) override;
    std::size_t links_on_uplink() const override { return request_.world - 1; }
    bool spreads() const override;
    std::uint64_t bytes_left(const Link &link) const override;
    bool finished() const override { return left_ == 0; }
    std::vector<PeerId> waits_for() const override;
    bool wake_senders(Link &from) override;

private:
    struct Member {
        std::size_t rank = 0;
        op::Span out;                 ///< This part goes to the member.
        op::Span in;                  ///< This part comes from the member.
        std::uint64_t out_hash = 0;   ///< This is the hash of the specification of `out`.
        std::uint64_t in_hash = 0;    ///< This is the hash of the specification of `in`.
        std::size_t first_chunk = 0;  ///< The first chunk of `in` has this number.
        std::size_t missing = 0;      ///< This many chunks of `in` have not arrived.
        std::size_t started = 0;      ///< This many chunks of `out` have been started.
        std::size_t sent = 0;         ///< This many chunks of `out` have been given to the link.
        std::list<Payload> outbox = {};
    };

    bool take(const Arrival &arrival) override;
    op::OperationSpec spec_of(op::Span part) const;
    Member &sender_of(const wire::FrameHeader &header) { return *std::ranges::find(members_, header.index, &Member::rank); }
    Chunk chunk_of(const Member &sender, std::size_t index) const {
        return {plan_.chunk(sender.in, index), sender.first_chunk + index};
    }

    const std::size_t rank_;
    const collective::ExchangePlan plan_;
    const Form form_;
    std::vector<Member> members_;  ///< by partner
    std::size_t left_ = 0;         ///< chunks that are not in the receive buffer yet
};

}  // namespace pccl::peer
