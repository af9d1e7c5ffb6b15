// One hierarchical all-gather or broadcast at one member: the owner of a chunk sends it down the tree of its site and to one
// head in each other site, which passes it on in its site. So a chunk enters each site and each host once. The plan is in
// collective/hierarchical_plan.h. I/O thread only.
//
// Chunks are received directly into the receive buffer, and are passed on from there. Quantized chunks stay packed on all paths.
// These, and the chunks of a device, keep memory of the library until the slowest receiver has taken them.
//
// Own chunks are written to the receive buffer when they are first sent. They count as received from the beginning, because every
// other member depends on their being sent.
#pragma once

#include <deque>
#include <vector>

#include "collective/hierarchical_plan.h"
#include "peer/link/link_table.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class HierarchicalGatherOp final : public Operation {
public:
    HierarchicalGatherOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
                         std::size_t rank, const collective::HierarchicalPlan &plan, BufferPool &pool, LinkTable &links);
    ~HierarchicalGatherOp() override { work.drop(); }

    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override;
    Received receive(const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    Source source(PeerId to, const wire::FrameHeader &sent) const override;
    bool produce(Link &link, OutFrame &frame) override;
    std::size_t links_on_uplink() const override { return links_on_uplink_; }
    bool finished() const override { return missing_ == 0; }
    std::vector<PeerId> waits_for() const override;
    void posted_at(Link &link) override;
    bool wake_senders(Link &from) override;
    void finish_local() override;

private:
    struct Member {
        std::deque<OutFrame> outbox;
        std::size_t unstarted = 0;  ///< own chunks for this member that have not been started
        Partner partner;
    };

    bool sends(std::size_t chunk, std::size_t to) const { return to != rank_ && plan_.source(chunk, to) == rank_; }
    std::size_t payload_bytes(std::size_t chunk) const;
    [[nodiscard]] UndoLog::Copy save_later(std::size_t chunk);
    void start_chunk();
    void pass_on(std::size_t chunk, const std::byte *payload, const Buffer &keep, std::uint64_t checksum);

    const std::size_t rank_;
    const collective::HierarchicalPlan plan_;
    const std::size_t links_on_uplink_ = plan_.links_of(plan_.site_of(rank_));
    BufferPool &pool_;
    LinkTable &links_;
    std::vector<Member> members_;  ///< by rank
    std::vector<bool> held_;       ///< by chunk: it has arrived here, or has been started
    std::vector<bool> saved_;      ///< by chunk: its earlier content is in the undo log
    std::deque<std::size_t> own_;  ///< own chunks that have not been started
    std::size_t reading_ = 0;      ///< own chunks that a device is reading
    std::size_t missing_ = 0;      ///< chunks of others that are not in the receive buffer
};

}  // namespace pccl::peer
