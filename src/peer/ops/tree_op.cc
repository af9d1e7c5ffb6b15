// See tree_op.h.
#include "peer/ops/tree_op.h"

#include "kernel/reduce.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::FrameKind;

TreeOp::TreeOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
               const collective::TreePlan &plan, BufferPool &pool, LinkTable &links)
    : Operation(id, request, spec_hash, ring), rank_(rank), top_(!plan.parent), pool_(pool), links_(links),
      missing_(plan.children.size() + 1) {
    if (plan.parent) edges_[*plan.parent].up = true;
    for (const std::size_t child : plan.children)
        edges_[child].up = false;
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::tree;
    request_.chunk_elements = spec().count;
    request_.reduced_on_device = false;
    use_device(pool, true);
}

void TreeOp::begin() {
    if (spec().combines() || top_) copy_input(pool_, [this](const Buffer &input) { take_input(input); });
}

std::size_t TreeOp::payload_bytes(bool sum) const {
    return sum ? spec().count * op::size_of(op::accumulator(spec().type, spec().op)) : request_.bytes();
}

const char *TreeOp::reject_reason(PeerId from, const FrameHeader &header) const {
    const auto found = edges_.find(header.hop);
    if (found == edges_.end() || ring_[header.hop] != from) return "a chunk, and it is not a neighbour in the tree";
    const Edge &edge = found->second;
    if (header.kind != (edge.up ? FrameKind::gather_chunk : FrameKind::reduce_chunk) || !spec().has(phase_of(header.kind)))
        return "a chunk that does not travel this way in the tree";
    if (header.block() != 0 || header.chunk() != 0) return "a chunk that does not exist";
    if (edge.arrived) return "a chunk that it sent before";
    if (edge.up && spec().combines() && !edge.sent) return "a final chunk that lacks this member's contribution";
    return header.bytes == payload_bytes(!edge.up) ? nullptr : "a chunk of the wrong length";
}

Received TreeOp::receive(const FrameHeader &header, std::byte *, const Buffer &keep) {
    request_.rx_bytes += wire::kFrameHeaderBytes + header.bytes;
    Edge &edge = edges_.at(header.hop);
    edge.arrived = keep;
    if (edge.up)
        take_result(keep);
    else if (--missing_ == 0)
        sum_up();
    return finished_ ? Received::last : Received::part;
}

void TreeOp::take_input(const Buffer &input) {
    input_ = input;
    if (!spec().combines()) return take_result(input);
    if (--missing_ == 0) sum_up();
}

void TreeOp::sum_up() {
    sum_ = pool_.get(payload_bytes(true));
    kernel::widen(spec().type, spec().op, sum_.get(), input_.get(), spec().count);
    for (const auto &[rank, edge] : edges_) {
        if (edge.up) continue;
        kernel::combine({spec().type, spec().op, false, false}, sum_.get(), sum_.get(), edge.arrived.get(), spec().count);
    }
    if (!top_) {
        finished_ = !spec().has(op::Phase::gather_from_owner);
        return;
    }
    const Buffer result = pool_.get(request_.bytes());
    kernel::finish(spec().type, spec().op, result.get(), sum_.get(), spec().count, request_.world);
    take_result(result);
}

void TreeOp::take_result(const Buffer &result) {
    if (spec().has(op::Phase::gather_from_owner)) result_ = result;
    const op::Span all{0, spec().count};
    const bool unchanged = top_ && !spec().combines() && request_.in_place();  // the root of a broadcast
    if (!unchanged) {
        if (device_) return device_->store(all, result, false, [this] { finished_ = true; });
        if (request_.overwrites(all)) request_.save(all);
        request_.store(all, result.get());
    }
    finished_ = true;
}

std::vector<PeerId> TreeOp::waits_for() const {
    const bool sums = spec().combines() && !sum_;
    std::vector<PeerId> missing;
    for (const auto &[rank, edge] : edges_) {
        if (!finished_ && !edge.arrived && edge.up != sums) missing.push_back(ring_[rank]);
    }
    return missing;
}

void TreeOp::posted_at(Link &link) {
    if (const auto edge = edges_.find(rank_of(link.other())); edge != edges_.end()) edge->second.partner.posted(link);
}

bool TreeOp::wake_senders(Link &) {
    for (const auto &[rank, edge] : edges_) {
        if (Link *const link = !edge.sent && payload_for(edge) ? links_.up(ring_[rank]) : nullptr) link->kick();
    }
    return true;
}

Source TreeOp::source(PeerId to, const FrameHeader &sent) const {
    const auto edge = edges_.find(rank_of(to));
    if (edge == edges_.end() || !edge->second.sent || sent.bytes != payload_bytes(edge->second.up)) return {};
    return {Source::Memory::library, payload_for(edge->second).get()};
}

bool TreeOp::produce(Link &link, OutFrame &frame) {
    const auto found = edges_.find(rank_of(link.other()));
    if (found == edges_.end()) return false;
    Edge &edge = found->second;
    const std::size_t bytes = payload_bytes(edge.up);
    if (edge.sent || !payload_for(edge) || !edge.partner.admit(link, bytes)) return false;
    edge.sent = true;
    frame.keep = payload_for(edge);
    frame.payload = frame.keep.get();
    frame.planes = static_cast<std::uint8_t>(bytes / spec().count);
    frame.header = header(edge.up ? FrameKind::reduce_chunk : FrameKind::gather_chunk);
    frame.header.hop = static_cast<std::uint16_t>(rank_);
    frame.header.bytes = static_cast<std::uint32_t>(bytes);
    frame.header.checksum = checksum(frame.payload, bytes);
    request_.tx_bytes += wire::kFrameHeaderBytes + bytes;
    return true;
}

}  // namespace pccl::peer
