// See sparse_op.h.
#include "peer/ops/sparse_op.h"

#include <algorithm>
#include <cstring>

#include "kernel/sparse.h"
#include "peer/ops/sparse_input.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

static_assert(collective::SparsePlan::kMostChunks * kernel::kMostSparseBytes <= wire::kMaxChunkBytes);

SparseOp::SparseOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
                   bool full_mesh, BufferPool &pool, LinkTable &links)
    : Operation(id, request, spec_hash, pool, {}), ring_(ring), rank_(rank), plan_(request.spec.count, ring.size()),
      full_mesh_(full_mesh), pool_(pool), links_(links), members_(ring.size()), arrived_(plan_.pieces() * ring.size()),
      final_(plan_.pieces()) {
    own_.resize((plan_.pieces() + ring.size() - 1 - rank) / ring.size());
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = full_mesh ? op::Algorithm::one_hop : op::Algorithm::ring;
    request_.chunk_elements = plan_.chunks_of_piece() * op::kSparseChunk;
    for (std::size_t other = after(rank); other != rank; other = after(other)) {
        if (full_mesh || other == after(rank) || other == before(rank)) add_partner(ring[other]);
    }
    forget_sparse_results(request_);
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

bool SparseOp::take(const Arrival &arrival) {
    const FrameHeader &header = arrival.header;
    const std::size_t piece = piece_of(header);
    if (header.kind == FrameKind::gather_chunk) {
        if (!full_mesh_ && after(rank_) != header.hop) pass_on(arrival);
        take_result(piece, {arrival.bytes, header.bytes}, ring_[header.hop]);
    } else {
        arrived_[piece * ring_.size() + header.hop] = true;
        header.block() == rank_ ? take_contribution(header, arrival.keep) : pass_on(arrival);
    }
    return true;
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
    own.is_merged = true;
    const Buffer result = pool_.get(merged.size());
    std::memcpy(result.get(), merged.data(), merged.size());
    take_result(piece, merged, ring_[rank_]);
    const Payload payload = own_payload(FrameKind::gather_chunk, piece, {result.get(), merged.size()}, result);
    for (std::size_t r = after(rank_); r != rank_; r = full_mesh_ ? after(r) : rank_)
        members_[r].outbox.push_back(payload);
    news_for_all_ = true;
}

void SparseOp::take_result(std::size_t piece, std::span<const std::byte> packed, PeerId from) {
    if (!store_sparse_result(request_, plan_.elements(piece), packed)) {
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
    const auto next = std::ranges::find_if(own_, [](const OwnPiece &own) { return !own.is_merged; });
    const std::size_t piece = static_cast<std::size_t>(next - own_.begin()) * ring_.size() + rank_;
    std::vector<PeerId> peers;
    for (std::size_t r = 0; r < ring_.size(); ++r) {
        if (r != rank_ && (missing[r] || (next != own_.end() && !arrived_[piece * ring_.size() + r]))) peers.push_back(ring_[r]);
    }
    return peers;
}

// ------------------------------------------------------------------------------------------------------------------- sending --

Payload SparseOp::own_payload(FrameKind kind, std::size_t piece, std::span<const std::byte> bytes, const Buffer &keep) const {
    Payload payload = steps_->as_made(bytes, keep);
    address(payload.frame, kind, rank_, plan_.owner(piece), piece / ring_.size());
    return payload;
}

/// Sends the frame of another member on along the ring.
void SparseOp::pass_on(const Arrival &arrival) {
    OutFrame &frame = members_[after(rank_)].outbox.emplace_back().frame;
    frame.header = arrival.header;
    frame.payload = arrival.keep.get();
    frame.keep = arrival.keep;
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
    const auto to = static_cast<std::size_t>(std::ranges::find(ring_, link.other()) - ring_.begin());
    if (to >= ring_.size() || (!full_mesh_ && to != after(rank_))) return false;
    Member &member = members_[to];
    if (member.outbox.empty()) {
        if (!skip_to_next(to)) return false;
        member.outbox.push_back(own_payload(FrameKind::reduce_chunk, member.next, own_entries(member.next), nullptr));
        ++member.next;
    }
    Payload &next = member.outbox.front();
    if (!hand_over(link, partner_of(link.other()), next, frame, kNoChunk, next.frame.header.hop == rank_)) return false;
    member.outbox.pop_front();
    return true;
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
