// One gather, scatter or all-to-all at one member: each member sends a part of its send buffer straight to each receiver, and
// every receiver writes it to its place in the receive buffer. The plan is in collective/exchange_plan.h. I/O thread only.
//
// Sender and receiver of a part agree on its size by their specifications, which differ from pair to pair: `count` is the size
// of the part. Its hash goes with every chunk, so a chunk of a part of another size is never written.
//
// The part that a member keeps for itself is copied by the thread that awaits the operation (ReduceRequest::copy_own_part) or,
// in the memory of a device, by the steps of this operation.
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

    ~ExchangeOp() override { work.drop(); }

    op::OperationSpec told_to(PeerId partner) const override;
    op::OperationSpec expected_of(PeerId partner) const override;
    std::uint64_t spec_hash_from(PeerId partner) const override;
    std::uint64_t spec_hash_to(PeerId partner) const override;

    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override;
    Received receive(const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    Source source(PeerId to, const wire::FrameHeader &sent) const override;
    bool produce(Link &link, OutFrame &frame) override;
    std::size_t links_on_uplink() const override { return ring_.size() - 1; }
    bool spreads() const override;
    std::uint64_t bytes_left(const Link &link) const override;
    bool finished() const override { return left_ == 0; }
    std::vector<PeerId> waits_for() const override;
    void posted_at(Link &link) override;
    bool wake_senders(Link &from) override;

private:
    struct Member {
        op::Span out, in;                         ///< the parts to and from this member
        std::uint64_t out_hash = 0, in_hash = 0;  ///< of their specifications
        std::size_t sent = 0;                     ///< chunks of `out` that were sent or are being read from a device
        std::vector<bool> arrived;                ///< per chunk of `in`
        std::size_t missing = 0;                  ///< chunks of `in` that have not arrived
        std::list<OutFrame> outbox;               ///< on a device: chunks to send
        std::size_t reading = 0;                  ///< on a device: chunks that are being read
        Partner partner;
    };

    op::OperationSpec spec_of(op::Span part) const;
    std::size_t payload_bytes(std::size_t elements) const;
    wire::FrameHeader header_to(const Member &member, std::size_t chunk) const;
    void read_ahead(Member &member);
    void copy_own_on_device(std::size_t chunk);

    std::size_t rank_;
    collective::ExchangePlan plan_;
    std::size_t element_bytes_;
    BufferPool &pool_;
    std::vector<Member> members_;  ///< by rank
    std::size_t left_ = 0;         ///< chunks that are not in the receive buffer yet
};

}  // namespace pccl::peer
