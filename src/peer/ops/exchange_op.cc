// See exchange_op.h.
#include "peer/ops/exchange_op.h"

#include <algorithm>

#include "kernel/quantize.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// Chunks that a device reads ahead for each member. More would take pinned memory from other operations.
constexpr std::size_t kAhead = 2;

}  // namespace

ExchangeOp::ExchangeOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
                       std::size_t rank, const collective::ExchangePlan &plan, BufferPool &pool)
    : Operation(id, request, spec_hash, ring), rank_(rank), plan_(plan), element_bytes_(op::size_of(request.spec.type)),
      pool_(pool), members_(ring.size()) {
    for (std::size_t r = 0; r < ring.size(); ++r) {
        Member &member = members_[r];
        member.out = part_of(request.sends, ring[r]);
        member.in = part_of(request.receives, ring[r]);
        if (r == rank) continue;
        member.out_hash = hash_of(spec_of(member.out));
        member.in_hash = hash_of(spec_of(member.in));
        member.missing = plan_.chunks(member.in);
        member.arrived.resize(member.missing);
        left_ += member.missing;
    }
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::one_hop;
    request_.chunk_elements = plan_.max_chunk_elements();
    request_.reduced_on_device = false;
    use_device(pool, false);
    if (!device_) return;
    left_ += plan_.chunks(members_[rank].out);
    copy_own_on_device(0);
}

void ExchangeOp::copy_own_on_device(std::size_t chunk) {
    const Member &own = members_[rank_];
    if (chunk == plan_.chunks(own.out)) return;
    device_->read_input(plan_.chunk(own.out, chunk), [this, chunk](const Buffer &data) {
        device_->store(plan_.chunk(members_[rank_].in, chunk), data, false, [this, chunk] {
            --left_;
            copy_own_on_device(chunk + 1);
        });
    });
}

// ----------------------------------------------------------------------------------------------------------------- agreement --

op::OperationSpec ExchangeOp::spec_of(Span part) const {
    op::OperationSpec pair = spec();
    pair.count = part.count;
    return pair;
}

op::OperationSpec ExchangeOp::told_to(PeerId partner) const {
    const std::size_t rank = rank_of(partner);
    return spec_of(rank < members_.size() ? members_[rank].out : Span{});
}

op::OperationSpec ExchangeOp::expected_of(PeerId partner) const {
    const std::size_t rank = rank_of(partner);
    return spec_of(rank < members_.size() ? members_[rank].in : Span{});
}

std::uint64_t ExchangeOp::spec_hash_from(PeerId partner) const {
    const std::size_t rank = rank_of(partner);
    return rank < members_.size() ? members_[rank].in_hash : 0;
}

std::uint64_t ExchangeOp::spec_hash_to(PeerId partner) const {
    const std::size_t rank = rank_of(partner);
    return rank < members_.size() ? members_[rank].out_hash : 0;
}

// ----------------------------------------------------------------------------------------------------------------- receiving --

std::size_t ExchangeOp::payload_bytes(std::size_t elements) const {
    return quantized() ? kernel::packed_bytes(spec().quantization, spec().type, elements) : elements * element_bytes_;
}

const char *ExchangeOp::reject_reason(PeerId from, const FrameHeader &header) const {
    if (header.kind != FrameKind::direct_chunk) return "a frame of another collective in an exchange";
    if (header.index >= ring_.size() || ring_[header.index] != from || header.index == rank_)
        return "a chunk under another member's rank";
    const Member &member = members_[header.index];
    if (header.chunk() >= member.arrived.size()) return "a chunk that does not exist";
    if (member.arrived[header.chunk()]) return "a chunk that it sent before";
    if (header.bytes != payload_bytes(plan_.chunk(member.in, header.chunk()).count)) return "a chunk of the wrong length";
    return nullptr;
}

Intake ExchangeOp::prepare_receive(const FrameHeader &header) {
    if (device_) return Intake::take(device_->room_to_receive(header));
    if (quantized()) return Intake::take(pool_.get(header.bytes));
    const Span span = plan_.chunk(members_[header.index].in, header.chunk());
    Intake take{Intake::Action::take, request_.output(span.begin), nullptr, this, ""};
    take.past_cache = request_.past_cache();
    return take;
}

Received ExchangeOp::receive(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    request_.rx_bytes += wire::kFrameHeaderBytes + header.bytes;
    Member &member = members_[header.index];
    const Span span = plan_.chunk(member.in, header.chunk());
    member.arrived[header.chunk()] = true;
    --member.missing;
    if (device_) {
        device_->store(span, keep, quantized(), [this] { --left_; });
        return finished() ? Received::last : Received::part;
    }
    if (payload == request_.output(span.begin)) {
        --left_;
    } else {
        work.run([this, span, payload, keep] { store_received(span, payload); }, [this] { --left_; });
    }
    return finished() ? Received::last : Received::part;
}

std::vector<PeerId> ExchangeOp::waits_for() const {
    std::vector<PeerId> missing;
    for (std::size_t r = 0; r < ring_.size(); ++r) {
        if (members_[r].missing > 0) missing.push_back(ring_[r]);
    }
    return missing;
}

// ------------------------------------------------------------------------------------------------------------------- sending --

void ExchangeOp::posted_at(Link &link) {
    const std::size_t rank = rank_of(link.other());
    if (rank < members_.size()) members_[rank].partner.posted(link);
}

bool ExchangeOp::spreads() const {
    return ring_.size() > 2 && !spec().rooted() &&
           payload_bytes(request_.inputs().count) >= ring_.size() * UplinkShares::kLeastBytes;
}

std::uint64_t ExchangeOp::bytes_left(const Link &link) const {
    const Member &member = members_[rank_of(link.other())];
    return payload_bytes(member.out.count - std::min(member.out.count, member.sent * plan_.max_chunk_elements()));
}

bool ExchangeOp::wake_senders(Link &from) {
    const Member &member = members_[rank_of(from.other())];
    if (device_ || member.sent < plan_.chunks(member.out)) from.kick();
    return true;
}

FrameHeader ExchangeOp::header_to(const Member &member, std::size_t chunk) const {
    FrameHeader header = this->header(FrameKind::direct_chunk);
    header.index = static_cast<std::uint32_t>(rank_);
    header.aux = static_cast<std::uint32_t>(chunk);
    header.offset = member.out_hash;
    return header;
}

/// Reads the next chunks for a member from the device. The host quantizes them.
void ExchangeOp::read_ahead(Member &member) {
    while (member.outbox.size() + member.reading < kAhead && member.sent < plan_.chunks(member.out)) {
        const std::size_t index = member.sent++;
        const Span span = plan_.chunk(member.out, index);
        ++member.reading;
        device_->read_input(span, [this, &member, index, span](const Buffer &input) {
            --member.reading;
            const std::size_t bytes = payload_bytes(span.count);
            OutFrame &frame = member.outbox.emplace_back();
            frame.header = header_to(member, index);
            frame.header.bytes = static_cast<std::uint32_t>(bytes);
            if (quantized()) {
                frame.keep = pool_.get(bytes);
                kernel::quantize_input(spec().quantization, spec().type, frame.keep.get(), input.get(), span.count);
            } else {
                frame.keep = device_->parked(input, bytes);
            }
            frame.payload = frame.keep.get();
            frame.header.checksum = checksum(frame.payload, bytes);
            frame.planes = planes(spec().type);
        });
    }
}

bool ExchangeOp::produce(Link &link, OutFrame &frame) {
    const std::size_t rank = rank_of(link.other());
    if (rank >= members_.size()) return false;
    Member &member = members_[rank];
    if (device_) read_ahead(member);
    const bool read = !member.outbox.empty();
    if (!read && (device_ || member.sent == plan_.chunks(member.out))) return false;
    const Span span = read ? Span{} : plan_.chunk(member.out, member.sent);
    const std::size_t bytes = read ? member.outbox.front().header.bytes : payload_bytes(span.count);
    if (!member.partner.admit(link, bytes)) return false;
    if (read) {
        frame = std::move(member.outbox.front());
        member.outbox.pop_front();
    } else {
        frame = {};
        frame.header = header_to(member, member.sent++);
        plan_from_own(frame, span, bytes, pool_);
    }
    request_.tx_bytes += wire::kFrameHeaderBytes + bytes;
    return true;
}

Source ExchangeOp::source(PeerId to, const FrameHeader &sent) const {
    const std::size_t other = rank_of(to);
    if (other >= members_.size() || sent.kind != FrameKind::direct_chunk || sent.index != rank_ ||
        sent.chunk() >= members_[other].sent)
        return {};
    const Span span = plan_.chunk(members_[other].out, sent.chunk());
    if (sent.bytes != payload_bytes(span.count)) return {};
    if (quantized()) return {Source::Memory::gone};
    return {Source::Memory::sendbuff, request_.input(span.begin)};
}

}  // namespace pccl::peer
