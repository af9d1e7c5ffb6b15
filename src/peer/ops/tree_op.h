// One small operation over a tree, at one member. The plan is in collective/tree_plan.h. I/O thread only.
//
// A member combines its input with the sums of its children, in the order of their ranks, and sends that sum to its parent. The
// member at the top finishes the result, and each member passes it on to its children. A reduce is only the way up, and a
// broadcast only the way down. Each edge carries one frame in each direction, from memory of the library. The host does the
// arithmetic, even if the buffers are in the memory of a device.
#pragma once

#include <map>
#include <vector>

#include "collective/tree_plan.h"
#include "peer/link/link_table.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class TreeOp final : public Operation {
public:
    TreeOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
           const collective::TreePlan &plan, BufferPool &pool, LinkTable &links);

    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override { return Intake::take(pool_.get(header.bytes)); }
    Received receive(const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    Source source(PeerId to, const wire::FrameHeader &sent) const override;
    bool produce(Link &link, OutFrame &frame) override;
    bool finished() const override { return finished_; }
    std::vector<PeerId> waits_for() const override;
    void posted_at(Link &link) override;
    bool wake_senders(Link &from) override;
    void begin() override;

private:
    /// The parent or a child.
    struct Edge {
        bool up = false;  ///< it leads to the parent
        Buffer arrived;   ///< the result from the parent, or the sum of a child
        bool sent = false;
        Partner partner;
    };

    std::size_t payload_bytes(bool sum) const;
    const Buffer &payload_for(const Edge &edge) const { return edge.up ? sum_ : result_; }
    void take_input(const Buffer &input);
    void sum_up();
    void take_result(const Buffer &result);

    const std::size_t rank_;
    const bool top_;
    BufferPool &pool_;
    LinkTable &links_;
    std::map<std::size_t, Edge> edges_;  ///< by the rank of the other end
    std::size_t missing_;                ///< of the sums of the children and the own input
    Buffer input_, sum_, result_;        ///< null until they are known. `result_` stays null in a reduce
    bool finished_ = false;
};

}  // namespace pccl::peer
