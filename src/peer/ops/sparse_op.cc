// See sparse_op.h.
#include "peer/ops/sparse_op.h"

#include <algorithm>
#include <cstring>

#include "kernel/hash.h"
#include "kernel/sparse.h"
#include "peer/ops/sparse_device.h"
#include "peer/ops/sparse_input.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

static_assert(collective::SparsePlan::kMostChunks * kernel::kMostSparseBytes <= wire::kMaxChunkBytes);

SparseOp::SparseOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
                   bool full_mesh, BufferPool &pool, LinkTable &links)
    : Operation(id, request, spec_hash, ring), rank_(rank), plan_(request.spec.count, ring.size()), full_mesh_(full_mesh),
      pool_(pool), links_(links), members_(ring.size()), arrived_(plan_.pieces() * ring.size()), final_(plan_.pieces()) {
    own_.resize((plan_.pieces() + ring.size() - 1 - rank) / ring.size());
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = full_mesh ? op::Algorithm::one_hop : op::Algorithm::ring;
    request_.chunk_elements = plan_.chunks_of_piece() * op::kSparseChunk;
    request_.reduced_on_device = false;
    if (request_.sparse_on_device) request_.sparse_on_device->forget_results();
    for (std::size_t piece = 0; ring.size() == 1 && piece < plan_.pieces(); ++piece)
        merge(piece);
}

std::span<const std::byte> SparseOp::own_entries(std::size_t piece) const {
    const Span chunks = plan_.chunks(piece);
    return request_.sparse->packed(chunks.begin, chunks.count);
}

// ----------------------------------------------------------------------------------------------------------------- receiving --

const char *SparseOp::reject_reason(PeerId from, const FrameHeader &header) const {
    const std::size_t n = ring_.size();
    if (header.kind != FrameKind::reduce_chunk && header.kind != FrameKind::gather_chunk)
        return "a frame of another collective in a sparse all-reduce";
    if (header.hop >= n || header.hop == rank_ || ring_[full_mesh_ ? header.hop : before(rank_)] != from)
        return "a chunk under another member's rank";
    if (header.block() >= n || piece_of(header) >= plan_.pieces()) return "a piece that does not exist";
    if (header.bytes > plan_.chunks(piece_of(header)).count * kernel::kMostSparseBytes) return "a piece that is too long";
    if (header.kind == FrameKind::reduce_chunk) return contribution_reject_reason(header);
    if (header.block() != header.hop) return "a result of a piece that it does not own";
    return final_[piece_of(header)] ? "a result that it sent before" : nullptr;
}

const char *SparseOp::contribution_reject_reason(const FrameHeader &header) const {
    if (header.block() == header.hop || (full_mesh_ && header.block() != rank_)) return "entries for another member";
    const std::size_t n = ring_.size();
    if ((rank_ + n - header.hop) % n > (header.block() + n - header.hop) % n) return "entries that do not come by this way";
    return arrived_[piece_of(header) * ring_.size() + header.hop] ? "entries that it sent before" : nullptr;
}

Received SparseOp::receive(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    request_.rx_bytes += wire::kFrameHeaderBytes + header.bytes;
    const std::size_t piece = piece_of(header), next = after(rank_);
    if (header.kind == FrameKind::gather_chunk) {
        if (!full_mesh_ && next != header.hop) send(next, header, keep);
        take_result(piece, {payload, header.bytes}, ring_[header.hop]);
    } else {
        arrived_[piece * ring_.size() + header.hop] = true;
        header.block() == rank_ ? take_contribution(header, keep) : send(next, header, keep);
    }
    return finished() ? Received::last : Received::part;
}

void SparseOp::take_contribution(const FrameHeader &header, const Buffer &keep) {
    OwnPiece &own = own_[header.chunk()];
    own.contributions.resize(ring_.size());
    own.contributions[header.hop] = {keep, header.bytes};
    if (++own.arrived == ring_.size() - 1) merge(piece_of(header));
}

/// The entries of all members are here.
void SparseOp::merge(std::size_t piece) {
    OwnPiece &own = own_[piece / ring_.size()];
    std::vector<std::span<const std::byte>> all;
    for (std::size_t r = 0; r < ring_.size(); ++r) {
        if (r == rank_)
            all.push_back(own_entries(piece));
        else
            all.emplace_back(own.contributions[r].bytes.get(), own.contributions[r].size);
    }
    std::vector<std::byte> merged;
    const std::size_t invalid = kernel::merge_sparse(spec().sparse, all, plan_.elements(piece).count, merged);
    if (invalid != all.size()) {
        broken = to_string(ring_[invalid]) + " sent entries that are not well-formed";
        return;
    }
    own.contributions.clear();
    own.result = {pool_.get(merged.size()), merged.size()};
    std::memcpy(own.result.bytes.get(), merged.data(), merged.size());
    take_result(piece, merged, ring_[rank_]);
    const FrameHeader header = own_header(FrameKind::gather_chunk, piece, merged);
    for (std::size_t r = after(rank_); r != rank_; r = full_mesh_ ? after(r) : rank_)
        send(r, header, own.result.bytes);
    news_for_all_ = true;
}

void SparseOp::take_result(std::size_t piece, std::span<const std::byte> packed, PeerId from) {
    const Span span = plan_.elements(piece);
    const op::SparseValues format = op::result_format(spec().sparse.values);
    const auto expand = [&] {
        if (request_.streams) return request_.streams->arrived_sparse(format, span, packed);
        if (request_.sparse_on_device) return request_.sparse_on_device->take_result(format, packed, span);
        return kernel::expand_sparse(format, packed, span.count, reinterpret_cast<float *>(request_.output(span.begin)));
    };
    if (!expand()) {
        broken = to_string(from) + " sent a result that is not well-formed";
        return;
    }
    final_[piece] = true;
    ++finals_;
}

/// Returns the owners of missing results, and the members whose entries this member's next piece lacks.
std::vector<PeerId> SparseOp::waits_for() const {
    if (finished()) return {};
    if (!full_mesh_) return {ring_[before(rank_)]};
    std::vector<bool> missing(ring_.size());
    for (std::size_t piece = 0; piece < plan_.pieces(); ++piece) {
        if (!final_[piece]) missing[plan_.owner(piece)] = true;
    }
    const auto next = std::ranges::find_if(own_, [](const OwnPiece &own) { return !own.result.bytes; });
    const std::size_t piece = static_cast<std::size_t>(next - own_.begin()) * ring_.size() + rank_;
    std::vector<PeerId> peers;
    for (std::size_t r = 0; r < ring_.size(); ++r) {
        if (r != rank_ && (missing[r] || (next != own_.end() && !arrived_[piece * ring_.size() + r]))) peers.push_back(ring_[r]);
    }
    return peers;
}

// ------------------------------------------------------------------------------------------------------------------- sending --

FrameHeader SparseOp::own_header(FrameKind kind, std::size_t piece, std::span<const std::byte> payload) const {
    FrameHeader header = this->header(kind);
    header.hop = static_cast<std::uint16_t>(rank_);
    header.index = static_cast<std::uint32_t>(plan_.owner(piece));
    header.aux = static_cast<std::uint32_t>(piece / ring_.size());
    header.bytes = static_cast<std::uint32_t>(payload.size());
    header.checksum = kernel::checksum(payload.data(), payload.size());
    return header;
}

/// A result, or a frame of another member that this one passes on.
void SparseOp::send(std::size_t to, const FrameHeader &header, const Buffer &keep) {
    OutFrame &frame = members_[to].outbox.emplace_back();
    frame.header = header;
    frame.header.planes = 0;
    frame.payload = keep.get();
    frame.keep = keep;
    frame.planes = 1;
}

/// Finds the next piece whose entries this member sends over its link to `to`.
bool SparseOp::skip_to_next(std::size_t to) {
    std::size_t &piece = members_[to].next;
    const auto is_for_link = [&](std::size_t owner) { return full_mesh_ ? owner == to : owner != rank_; };
    while (piece < plan_.pieces() && !is_for_link(plan_.owner(piece)))
        ++piece;
    return piece < plan_.pieces();
}

bool SparseOp::produce(Link &link, OutFrame &frame) {
    const std::size_t to = rank_of(link.other());
    if (to >= ring_.size() || (!full_mesh_ && to != after(rank_))) return false;
    Member &member = members_[to];
    const bool ready = !member.outbox.empty();
    if (!ready && !skip_to_next(to)) return false;
    const auto entries = ready ? std::span<const std::byte>() : own_entries(member.next);
    const std::size_t bytes = ready ? member.outbox.front().header.bytes : entries.size();
    if (!member.partner.admit(link, bytes)) return false;
    if (ready) {
        frame = std::move(member.outbox.front());
        member.outbox.pop_front();
    } else {
        frame = {};
        frame.header = own_header(FrameKind::reduce_chunk, member.next++, entries);
        frame.payload = entries.data();
        frame.owner = this;
        frame.planes = 1;
    }
    request_.tx_bytes += wire::kFrameHeaderBytes + bytes;
    return true;
}

Source SparseOp::source(PeerId to, const FrameHeader &sent) const {
    const std::size_t other = rank_of(to), piece = piece_of(sent);
    if (other >= ring_.size() || sent.block() >= ring_.size() || piece >= plan_.pieces()) return {};
    if (sent.hop != rank_) return full_mesh_ ? Source{} : Source{Source::Memory::gone};
    if (sent.kind == FrameKind::gather_chunk) {
        const bool was_sent = sent.block() == rank_ && own_[sent.chunk()].result.size == sent.bytes;
        return was_sent ? Source{Source::Memory::library, own_[sent.chunk()].result.bytes.get()} : Source{};
    }
    const auto entries = own_entries(piece);
    const bool was_sent = sent.kind == FrameKind::reduce_chunk && piece < members_[other].next && entries.size() == sent.bytes;
    return was_sent ? Source{Source::Memory::library, entries.data()} : Source{};
}

void SparseOp::posted_at(Link &link) {
    const std::size_t rank = rank_of(link.other());
    if (rank < members_.size()) members_[rank].partner.posted(link);
}

bool SparseOp::wake_senders(Link &from) {
    from.kick();
    if (!full_mesh_ || std::exchange(news_for_all_, false)) {
        for (std::size_t r = after(rank_); r != rank_; r = after(r)) {
            if (Link *link = links_.up(ring_[r])) link->kick();
        }
    }
    return true;
}

}  // namespace pccl::peer
