// See exchange_op.h.
#include "peer/ops/exchange_op.h"

#include <algorithm>

namespace pccl::peer {

using wire::FrameHeader;
using wire::FrameKind;

ExchangeOp::ExchangeOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
                       std::size_t rank, const collective::ExchangePlan &plan, BufferPool &pool)
    : Operation(id, request, spec_hash, pool, {}), rank_(rank), plan_(plan),
      form_(request.spec.quantized() ? Form::packed : Form::plain) {
    const bool has_all = !spec().rooted() || spec().root == ring[rank];  // In a rooted exchange, the others have one partner.
    for (std::size_t i = 1; i < ring.size(); ++i) {
        const std::size_t other = (rank + i) % ring.size();
        if (!has_all && ring[other] != spec().root) continue;
        add_partner(ring[other]);
        const op::Span out = part_of(request.sends, ring[other]);
        const op::Span in = part_of(request.receives, ring[other]);
        members_.push_back({other, out, in, hash_of(spec_of(out)), hash_of(spec_of(in)), left_, plan_.chunks(in)});
        left_ += plan_.chunks(in);
    }
    marks_.resize(left_);
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::one_hop;
    request_.chunk_elements = plan_.max_chunk_elements();
}

void ExchangeOp::begin() {
    const op::Span from = part_of(request_.sends, request_.self);
    const op::Span to = part_of(request_.receives, request_.self);
    if (from.count == 0 || to.count == 0) return;
    ++left_;
    steps_->keep_part(from, to, [this] { --left_; });
}

op::OperationSpec ExchangeOp::spec_of(op::Span part) const {
    op::OperationSpec pair = spec();
    pair.count = part.count;
    return pair;
}

std::uint64_t ExchangeOp::spec_hash_from(PeerId partner) const {
    const std::size_t place = partner_of(partner);
    return place < members_.size() ? members_[place].in_hash : hash_of(expected_of(partner));
}

std::uint64_t ExchangeOp::spec_hash_to(PeerId partner) const {
    const std::size_t place = partner_of(partner);
    return place < members_.size() ? members_[place].out_hash : hash_of(told_to(partner));
}

const char *ExchangeOp::reject_reason(PeerId from, const FrameHeader &header) const {
    if (header.kind != FrameKind::direct_chunk) return "a frame of another collective in an exchange";
    const std::size_t partner = partner_of(from);
    if (partner == members_.size() || members_[partner].rank != header.index) return "a chunk under another member's rank";
    if (header.chunk() >= plan_.chunks(members_[partner].in)) return "a chunk that does not exist";
    const Chunk chunk = chunk_of(members_[partner], header.chunk());
    if (marks_[chunk.number] & kStoring) return "a chunk that it sent before";
    return header.bytes == steps_->bytes_of(form_, chunk.span.count) ? nullptr : "a chunk of the wrong length";
}

Intake ExchangeOp::prepare_receive(const FrameHeader &header) {
    return steps_->room_for_final(chunk_of(sender_of(header), header.chunk()), form_, {});
}

bool ExchangeOp::take(const Arrival &arrival) {
    Member &sender = sender_of(arrival.header);
    const Chunk chunk = chunk_of(sender, arrival.header.chunk());
    marks_[chunk.number] |= kStoring;
    --sender.missing;
    steps_->store_and_forward(chunk, arrival, form_, {}, {}, [this] { --left_; });
    return true;
}

std::vector<PeerId> ExchangeOp::waits_for() const {
    std::vector<PeerId> missing;
    for (std::size_t partner = 0; partner < members_.size(); ++partner) {
        if (members_[partner].missing > 0) missing.push_back(peer_of(partner));
    }
    return missing;
}

bool ExchangeOp::spreads() const {
    return request_.world > 2 && !spec().rooted() &&
           steps_->bytes_of(form_, request_.inputs().count) >= request_.world * UplinkShares::kLeastBytes;
}

std::uint64_t ExchangeOp::bytes_left(const Link &link) const {
    const Member &member = members_[partner_of(link.other())];
    return steps_->bytes_of(form_, member.out.count - std::min(member.out.count, member.sent * plan_.max_chunk_elements()));
}

bool ExchangeOp::wake_senders(Link &from) {
    const Member &member = members_[partner_of(from.other())];
    if (member.sent < plan_.chunks(member.out)) from.kick();
    return true;
}

bool ExchangeOp::produce(Link &link, OutFrame &frame) {
    const std::size_t partner = partner_of(link.other());
    if (partner == members_.size()) return false;
    Member &member = members_[partner];
    const std::size_t lead = std::max<std::size_t>(1, steps_->lead(members_.size()));
    while (member.started < std::min(member.sent + lead, plan_.chunks(member.out))) {
        steps_->start({plan_.chunk(member.out, member.started++), kNoChunk}, form_, with(partner),
                      [&member](Payload &&made) { member.outbox.push_back(std::move(made)); });
    }
    if (member.outbox.empty()) return false;
    address(member.outbox.front().frame, FrameKind::direct_chunk, 0, rank_, member.sent);
    member.outbox.front().frame.header.offset = member.out_hash;
    if (!hand_over(link, partner, member.outbox.front(), frame, kNoChunk)) return false;
    member.outbox.pop_front();
    ++member.sent;
    return true;
}

}  // namespace pccl::peer
