// See hierarchical_gather_op.h.
#include "peer/ops/hierarchical_gather_op.h"

#include "kernel/hash.h"
#include "kernel/quantize.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

HierarchicalGatherOp::HierarchicalGatherOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash,
                                           const std::vector<PeerId> &ring, std::size_t rank,
                                           const collective::HierarchicalPlan &plan, BufferPool &pool, LinkTable &links)
    : Operation(id, request, spec_hash, ring), rank_(rank), plan_(plan), pool_(pool), links_(links), members_(ring.size()),
      held_(plan.chunks()), saved_(plan.chunks()) {
    for (std::size_t chunk = 0; chunk < plan_.chunks(); ++chunk) {
        if (plan_.owner(chunk) != rank) continue;
        own_.push_back(chunk);
        for (std::size_t to = 0; to < ring.size(); ++to)
            members_[to].unstarted += sends(chunk, to);
    }
    missing_ = plan_.chunks() - own_.size();
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::hierarchical;
    request_.chunk_elements = plan_.max_chunk_elements();
    use_device(pool, true);
}

std::size_t HierarchicalGatherOp::payload_bytes(std::size_t chunk) const {
    const std::size_t count = plan_.chunk(chunk).count;
    return quantized() ? kernel::packed_bytes(spec().quantization, spec().type, count) : request_.in_bytes(count);
}

const char *HierarchicalGatherOp::reject_reason(PeerId from, const FrameHeader &header) const {
    if (header.kind != FrameKind::gather_chunk) return "a chunk that this collective does not have";
    if (header.block() != 0 || header.chunk() >= plan_.chunks()) return "a chunk that does not exist";
    if (ring_[plan_.source(header.chunk(), rank_)] != from) return "a final chunk that another member distributes";
    if (held_[header.chunk()]) return "a final chunk that it sent before";
    return header.bytes == payload_bytes(header.chunk()) ? nullptr : "a chunk of the wrong length";
}

UndoLog::Copy HierarchicalGatherOp::save_later(std::size_t chunk) {
    if (!request_.keeps_recv || saved_[chunk]) return {};
    saved_[chunk] = true;
    return request_.save_later(plan_.chunk(chunk));
}

Intake HierarchicalGatherOp::prepare_receive(const FrameHeader &header) {
    if (device_) return Intake::take(device_->room_to_receive(header));
    if (quantized()) return Intake::take(pool_.get(header.bytes));
    save_later(header.chunk())();
    return {Intake::Action::take, request_.output(plan_.chunk(header.chunk()).begin), nullptr, this, ""};
}

Received HierarchicalGatherOp::receive(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    request_.rx_bytes += wire::kFrameHeaderBytes + header.bytes;
    const Span span = plan_.chunk(header.chunk());
    const Buffer kept = device_ ? device_->parked(keep, header.bytes) : keep;
    pass_on(header.chunk(), kept ? kept.get() : payload, kept, header.checksum);
    if (device_) {
        device_->store(span, keep, quantized(), [this] { --missing_; });
    } else if (payload == request_.output(span.begin)) {
        --missing_;
    } else {
        const auto store = [this, span, payload, keep, save = save_later(header.chunk())] {
            save();
            store_received(span, payload);
        };
        work.run(store, [this] { --missing_; });
    }
    return finished() ? Received::last : Received::part;
}

std::vector<PeerId> HierarchicalGatherOp::waits_for() const {
    for (std::size_t chunk = 0; chunk < plan_.chunks(); ++chunk) {
        if (!held_[chunk] && plan_.owner(chunk) != rank_) return {ring_[plan_.source(chunk, rank_)]};
    }
    return {};
}

/// Queues a chunk for the members that receive it from this one. `keep` is null if the payload is in a buffer of the caller.
void HierarchicalGatherOp::pass_on(std::size_t chunk, const std::byte *payload, const Buffer &keep, std::uint64_t checksum) {
    held_[chunk] = true;
    OutFrame frame{header(FrameKind::gather_chunk),
                   payload,
                   keep,
                   keep ? nullptr : this,
                   planes(spec().type),
                   std::make_shared<Packed>(),
                   {},
                   false,
                   {}};
    frame.header.hop = static_cast<std::uint16_t>(rank_);
    frame.header.aux = static_cast<std::uint32_t>(chunk);
    frame.header.bytes = static_cast<std::uint32_t>(payload_bytes(chunk));
    frame.header.checksum = checksum;
    for (std::size_t to = 0; to < ring_.size(); ++to) {
        if (sends(chunk, to)) members_[to].outbox.push_back(frame);
    }
}

/// Needs to wake no link: on the host, a link stops pulling only when all of its chunks are started.
void HierarchicalGatherOp::start_chunk() {
    const std::size_t chunk = own_.front(), bytes = payload_bytes(chunk);
    own_.pop_front();
    for (std::size_t to = 0; to < ring_.size(); ++to)
        members_[to].unstarted -= sends(chunk, to);
    if (device_) {
        ++reading_;
        return device_->contribute(plan_.chunk(chunk), [this, chunk, bytes](const Buffer &read) {
            --reading_;
            const Buffer kept = device_->parked(read, bytes);
            pass_on(chunk, kept.get(), kept, kernel::checksum(kept.get(), bytes));
        });
    }
    OutFrame frame;
    fill_from_own(frame, plan_.chunk(chunk), bytes, pool_);
    store_own_chunk(frame, plan_.chunk(chunk));
    pass_on(chunk, frame.payload, frame.keep, frame.header.checksum);
}

void HierarchicalGatherOp::finish_local() {
    while (!own_.empty())
        start_chunk();
}

void HierarchicalGatherOp::posted_at(Link &link) {
    const std::size_t rank = rank_of(link.other());
    if (rank < members_.size()) members_[rank].partner.posted(link);
}

bool HierarchicalGatherOp::wake_senders(Link &) {
    for (std::size_t to = 0; to < ring_.size(); ++to) {
        if (Link *const link = members_[to].outbox.empty() ? nullptr : links_.up(ring_[to])) link->kick();
    }
    return true;
}

Source HierarchicalGatherOp::source(PeerId to, const FrameHeader &sent) const {
    const std::size_t other = rank_of(to), chunk = sent.chunk();
    if (other >= ring_.size() || sent.kind != FrameKind::gather_chunk || chunk >= plan_.chunks()) return {};
    if (!held_[chunk] || !sends(chunk, other) || sent.bytes != payload_bytes(chunk)) return {};
    if (quantized()) return {Source::Memory::gone};
    const std::size_t first = plan_.chunk(chunk).begin;
    return plan_.owner(chunk) == rank_ ? Source{Source::Memory::sendbuff, request_.input(first)}
                                       : Source{Source::Memory::recvbuff, request_.result(first)};
}

bool HierarchicalGatherOp::produce(Link &link, OutFrame &frame) {
    constexpr std::size_t kMostReading = 4;  // more would take pinned memory from other operations
    const std::size_t to = rank_of(link.other());
    if (to >= members_.size()) return false;
    Member &member = members_[to];
    while (member.outbox.empty() && member.unstarted > 0 && reading_ < kMostReading)
        start_chunk();
    if (member.outbox.empty() || !member.partner.admit(link, member.outbox.front().header.bytes)) return false;
    frame = std::move(member.outbox.front());
    member.outbox.pop_front();
    request_.tx_bytes += wire::kFrameHeaderBytes + frame.header.bytes;
    return true;
}

}  // namespace pccl::peer
