// See hierarchical_op.h. hierarchical_sums.cc has the arithmetic.
//
// The life of a chunk: a member without children sends its input to its parent (input_frame), which stores it (take_input). With
// the last input, a member computes their sum (sum_up) and sends it to its parent or, as the head, to the heads that compute the
// final chunk (send_sum). With the last sum, such a head computes it (complete) and sends it to its children and, as the owner,
// to the other heads (publish). Each receiver stores it and sends it to its children (take_final). When the sum of a member, and
// all frames of a head, have been sent, their memory is released and the senders are granted further chunks (release).
#include "peer/ops/hierarchical_op.h"

#include <algorithm>

#include "collective/repair_plan.h"
#include "kernel/hash.h"
#include "kernel/quantize.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// Inputs that are in a member's outbox or being read for it from a device. More would take pinned memory from other operations.
constexpr std::size_t kInputsAhead = 2;

}  // namespace

std::uint64_t HierarchicalOp::checksum_of(const std::byte *payload, std::size_t bytes, bool sampled) {
    return sampled ? kernel::sampled_checksum(payload, bytes) : kernel::checksum(payload, bytes);
}

HierarchicalOp::HierarchicalOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
                               std::size_t rank, const collective::HierarchicalPlan &plan, BufferPool &pool, LinkTable &links)
    : Operation(id, request, spec_hash, ring), rank_(rank), site_(plan.site_of(rank)), plan_(plan), pool_(pool), links_(links),
      accumulator_(op::accumulator(request.spec.type, request.spec.op)),
      wide_(request.spec.quantized() ? kernel::compute_type(request.spec.type) : accumulator_), members_(ring.size()),
      marks_(plan.chunks()), was_on_device_(request.reduced_on_device) {
    window_ = plan_.window(plan_.max_chunk_elements() * std::max(op::size_of(spec().type), op::size_of(wide_)));
    const auto partners = plan_.partners(rank);
    for (std::size_t r = 0; r < ring.size(); ++r) {
        members_[r].partner = partners[r];
        members_[r].granted = window_;
    }
    for (std::size_t chunk = 0; chunk < plan_.chunks(); ++chunk) {
        finals_due_ += is_due(chunk);
        if (!plan_.combines(chunk, rank)) members_[plan_.parent(chunk, rank)].inputs.push_back(chunk);
    }
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::hierarchical;
    request_.chunk_elements = plan_.max_chunk_elements();
    request_.reduced_on_device = false;
    use_device(pool, !request.keeps_finals_in_place());
    grant(std::min(window_, plan_.chunks()));
}

void HierarchicalOp::record_finals() {
    op::FinalRanges finals;
    for (std::size_t chunk = 0; chunk < plan_.chunks(); ++chunk) {
        if (marks_[chunk] & kFinalIn) finals.push_back({plan_.chunk(chunk).begin, plan_.chunk(chunk).count, request_.world});
    }
    request_.finals = collective::joined(std::move(finals));
}

/// Final chunks stay, and the ring computes the others. A device writes a chunk only when all of it has arrived.
void HierarchicalOp::suspend_for_repair() {
    if (device_) device_->finish();
    request_.reduced_on_device = was_on_device_;
    record_finals();
    for (std::size_t chunk = 0; chunk < plan_.chunks(); ++chunk) {
        const Span span = plan_.chunk(chunk);
        if ((marks_[chunk] & (kSaved | kFinalIn)) == kSaved) request_.undo.put_back(in_bytes(span.begin), in_bytes(span.count));
    }
    request_.undo.forget();
}

/// Returns the position of a member among this member's operands.
std::size_t HierarchicalOp::operand_of(std::size_t chunk, std::size_t rank) const {
    const auto &operands = plan_.operands(chunk, rank_);
    return static_cast<std::size_t>(std::ranges::find(operands, rank) - operands.begin());
}

/// Returns the bytes of the input or the sum that one member sends to another.
std::size_t HierarchicalOp::contribution_bytes(std::size_t chunk, std::size_t from, std::size_t to) const {
    const std::size_t count = plan_.chunk(chunk).count;
    if (plan_.is_grid() || plan_.site_of(from) != plan_.site_of(to)) return crossing_bytes(count, false);
    return plan_.combines(chunk, from) ? count * op::size_of(accumulator_) : in_bytes(count);
}

bool HierarchicalOp::is_local(std::size_t rank) const {
    const Link *const link = links_.up(ring_[rank]);
    return link && link->local();
}

/// Returns the bytes that a sum or a final chunk takes between two sites.
std::size_t HierarchicalOp::crossing_bytes(std::size_t elements, bool final) const {
    if (quantized()) return kernel::packed_bytes(spec().quantization, spec().type, elements);
    return final ? in_bytes(elements) : elements * op::size_of(accumulator_);
}

/// Returns the member that needs this member's input or sum: its parent, or the head in another site. Its own rank: none does.
std::size_t HierarchicalOp::receiver(std::size_t chunk) const {
    for (std::size_t site = 0; heads(chunk) && site < plan_.sites(); ++site) {
        if (site != site_ && plan_.completes(chunk, site)) return plan_.head(chunk, site);
    }
    return plan_.parent(chunk, rank_);
}

UndoLog::Copy HierarchicalOp::save_later(std::size_t chunk) {
    const Span span = plan_.chunk(chunk);
    if (device_ || !request_.overwrites(span) || marks_[chunk] & kSaved) return {};
    const UndoLog::Copy copy = request_.save_later(span);
    marks_[chunk] |= kSaved;
    return copy;
}

// ------------------------------------------------------------------------------------------------------------------ receiving --

const char *HierarchicalOp::reject_reason(PeerId from, const FrameHeader &header) const {
    if (header.hop >= ring_.size() || ring_[header.hop] != from || header.hop == rank_)
        return "a chunk under another member's rank";
    if (!members_[header.hop].partner) return "a frame of a member that shares no chunk with this one";
    if (header.block() != 0) return "a chunk of a block in an operation without blocks";
    if (header.kind == FrameKind::reduce_credit) {
        if (header.chunk() > plan_.chunks()) return "a credit for chunks that do not exist";
        return header.bytes == 0 ? nullptr : "a credit with a payload";
    }
    if (header.kind != FrameKind::reduce_chunk && header.kind != FrameKind::gather_chunk)
        return "a frame of another algorithm in a hierarchical operation";
    if (!spec().has(phase_of(header.kind))) return "a chunk that this collective does not have";
    if (header.chunk() >= plan_.chunks()) return "a chunk that does not exist";
    if (header.kind == FrameKind::gather_chunk) return final_reject_reason(header);
    const std::size_t index = header.chunk();
    const bool near = plan_.site_of(header.hop) == site_;
    if (near ? plan_.parent(index, header.hop) != rank_ : !heads(index))
        return "an input to a chunk that another member combines";
    if (index >= granted_) return "a chunk beyond its credit";
    if (!open_.contains(index)) return "a chunk that it sent before";
    if (header.bytes != contribution_bytes(index, header.hop, rank_)) return "a chunk of the wrong length";
    if (!near) return sum_reject_reason(header);
    const auto &inputs = open_.at(index).inputs;
    return inputs.empty() || inputs[operand_of(index, header.hop)] ? "a chunk that it sent before" : nullptr;
}

const char *HierarchicalOp::sum_reject_reason(const FrameHeader &header) const {
    const std::size_t index = header.chunk(), site = plan_.site_of(header.hop);
    if (plan_.head(index, site) != header.hop) return "a sum that another member of its site computes";
    if (!plan_.completes(index, site_)) return "a sum that the head in another site needs";
    const OpenChunk &chunk = open_.at(index);
    return chunk.complete || chunk.sums[site] ? "a chunk that it sent before" : nullptr;
}

/// A final chunk comes from the parent or, to a head that does not compute it, from the owner.
const char *HierarchicalOp::final_reject_reason(const FrameHeader &header) const {
    const std::size_t index = header.chunk(), count = plan_.chunk(index).count;
    const bool mine = heads(index);
    if (mine && plan_.completes(index, site_)) return "a final chunk that this member computes";
    if (header.hop != plan_.source(index, rank_)) return "a final chunk that another member distributes";
    if (!(marks_[index] & kSent)) return "a final chunk that lacks this member's contribution";
    if (marks_[index] & (kFinalIn | kStoring)) return "a final chunk that it sent before";
    return header.bytes == (mine || plan_.is_grid() ? crossing_bytes(count, true) : in_bytes(count))
               ? nullptr
               : "a chunk of the wrong length";
}

Intake HierarchicalOp::prepare_receive(const FrameHeader &header) {
    if (header.kind == FrameKind::reduce_credit) return {Intake::Action::take, nullptr, nullptr, nullptr, ""};
    const bool final = header.kind == FrameKind::gather_chunk, packed = receives_packed(header.chunk());
    if (device_ && final && !packed) return Intake::take(device_->room(header.bytes));
    if (device_ || !final || packed) return Intake::take(pool_.get(header.bytes));
    save_later(header.chunk())();
    Intake take{Intake::Action::take, request_.output(plan_.chunk(header.chunk()).begin), nullptr, this, ""};
    take.past_cache = request_.past_cache() && !plan_.combines(header.chunk(), rank_);
    return take;
}

Received HierarchicalOp::receive(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    request_.rx_bytes += wire::kFrameHeaderBytes + header.bytes;
    const std::size_t index = header.chunk();
    if (header.kind == FrameKind::reduce_credit) {
        std::size_t &granted = members_[header.hop].granted;
        granted = std::max(granted, index);  // credits can arrive out of order
        return Received::part;
    }
    if (header.kind == FrameKind::gather_chunk) {
        take_final(header, payload, keep);
    } else if (plan_.site_of(header.hop) == site_) {
        take_input(index, header.hop, keep);
    } else {
        OpenChunk &chunk = open_.at(index);
        chunk.sums[plan_.site_of(header.hop)] = keep;
        if (--chunk.sums_missing == 0) complete(index);
    }
    return finished() ? Received::last : Received::part;
}

void HierarchicalOp::take_input(std::size_t index, std::size_t from, const Buffer &input) {
    OpenChunk &chunk = open_.at(index);
    chunk.inputs[operand_of(index, from)] = input;
    if (--chunk.inputs_missing == 0) sum_up(index);
}

void HierarchicalOp::take_final(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    const std::size_t index = header.chunk();
    const Span span = plan_.chunk(index);
    if (receives_packed(index))
        return make_final(index, keep, [=, this](std::byte *final) { unpack_final(span, payload, final); });
    // A plain chunk is passed on with the checksum that it came with, so that a change of the receive buffer is noticed.
    if (device_ || payload == request_.output(span.begin))
        return finish(index, device_ ? keep : nullptr, nullptr, {header.checksum});
    // It arrived before the operation was posted.
    make_final(
        index, nullptr, [=, this, arrived = keep](std::byte *) { request_.store(span, payload); }, header.checksum);
}

/// Returns the members whose frames the first chunk that is not final waits for.
std::vector<PeerId> HierarchicalOp::waits_for() const {
    if (finished()) return {};
    // Without a result of its own, a chunk keeps a member waiting until its sum is sent.
    const auto is_open = [&](std::size_t c) {
        return is_due(c) ? !(marks_[c] & kFinalIn) : plan_.combines(c, rank_) && !(marks_[c] & kSent);
    };
    std::size_t index = 0;
    while (index < marks_.size() && !is_open(index))
        ++index;
    if (index == marks_.size()) return {};
    if (!plan_.combines(index, rank_) || (!heads(index) && marks_[index] & kSent)) return {ring_[plan_.parent(index, rank_)]};
    std::vector<PeerId> missing;
    if (!open_.contains(index)) {  // it has no room until earlier chunks have been sent
        for (std::size_t rank = 0; rank < ring_.size(); ++rank) {
            if (!members_[rank].outbox.empty() || !members_[rank].sums.empty()) missing.push_back(ring_[rank]);
        }
        return missing;
    }
    const OpenChunk &chunk = open_.at(index);
    for (std::size_t place = 0; place < chunk.inputs.size(); ++place) {
        const std::size_t rank = plan_.operands(index, rank_)[place];
        if (rank != rank_ && !chunk.inputs[place]) missing.push_back(ring_[rank]);
    }
    if (!missing.empty()) return missing;
    if (!heads(index) || !plan_.completes(index, site_)) return {ring_[plan_.source(index, rank_)]};
    for (std::size_t site = 0; site < chunk.sums.size(); ++site) {
        if (site != site_ && !chunk.sums[site]) missing.push_back(ring_[plan_.head(index, site)]);
    }
    return missing;
}

// -------------------------------------------------------------------------------------------------------------------- sending --

/// Prepares the chunks below `limit`. The sum of a site with one member needs no input of others.
void HierarchicalOp::grant(std::size_t limit) {
    while (granted_ < limit) {
        const std::size_t index = granted_++;
        if (!plan_.combines(index, rank_)) continue;
        OpenChunk &chunk = open_[index];
        chunk.inputs.resize(plan_.operands(index, rank_).size());
        chunk.sums.resize(plan_.sites());
        chunk.inputs_missing = chunk.inputs.size() - 1;
        chunk.sums_missing = plan_.completes(index, site_) ? plan_.sites() : 1;
        if (device_)
            read_own(index);
        else if (chunk.inputs_missing == 0)
            sum_up(index);
    }
}

/// Releases the memory of chunks that need no more frames, and moves the window. A credit is sent when a quarter of the window is
/// free, so that there are few of them.
void HierarchicalOp::release() {
    while (!open_.empty() && open_.begin()->second.complete && open_.begin()->second.unsent == 0)
        open_.erase(open_.begin());
    std::size_t first = open_.empty() ? granted_ : open_.begin()->first;
    while (first < plan_.chunks() && !plan_.combines(first, rank_))
        ++first;
    const std::size_t limit = std::min(first + window_, plan_.chunks());
    if (limit <= granted_ || (limit < plan_.chunks() && limit - granted_ < window_ / 4)) return;
    grant(limit);
    OutFrame credit;
    credit.header = own_header(FrameKind::reduce_credit, granted_);
    for (std::size_t rank = 0; rank < ring_.size(); ++rank) {
        Link *const link = members_[rank].partner ? links_.up(ring_[rank]) : nullptr;
        if (!link) continue;
        request_.tx_bytes += wire::kFrameHeaderBytes;
        link->send_urgent(credit);
    }
}

void HierarchicalOp::posted_at(Link &link) {
    const std::size_t rank = rank_of(link.other());
    if (rank < members_.size()) members_[rank].credit.posted(link);
}

bool HierarchicalOp::wake_senders(Link &from) {
    from.kick();  // the member may have posted the operation with this frame, or granted further chunks
    if (!std::exchange(news_, false)) return true;
    for (std::size_t rank = 0; rank < ring_.size(); ++rank) {
        Link *const link = members_[rank].partner ? links_.up(ring_[rank]) : nullptr;
        if (link) link->kick();
    }
    return true;
}

FrameHeader HierarchicalOp::own_header(FrameKind kind, std::size_t chunk) const {
    FrameHeader header = this->header(kind);
    header.hop = static_cast<std::uint16_t>(rank_);
    header.aux = static_cast<std::uint32_t>(chunk);
    return header;
}

/// `keep` is null if the payload is in a buffer of the caller. `planes`: as in OutFrame.
OutFrame HierarchicalOp::frame_of(FrameKind kind, std::size_t chunk, const std::byte *payload, std::size_t bytes,
                                  const Buffer &keep, std::size_t planes, std::uint64_t checksum) const {
    OutFrame frame;
    frame.header = own_header(kind, chunk);
    frame.header.bytes = static_cast<std::uint32_t>(bytes);
    frame.header.checksum = checksum;
    frame.payload = payload;
    frame.keep = keep;
    frame.owner = keep ? nullptr : this;
    frame.planes = static_cast<std::uint8_t>(planes);
    frame.packed = std::make_shared<Packed>();  // compressed once for all receivers
    return frame;
}

void HierarchicalOp::send_sum(std::size_t index, const Buffer &sum, std::uint64_t checksum) {
    const std::size_t to = receiver(index), bytes = contribution_bytes(index, rank_, to);
    const std::size_t planes = quantized() && heads(index) ? 1 : op::size_of(accumulator_);
    members_[to].sums[index] = frame_of(FrameKind::reduce_chunk, index, sum.get(), bytes, sum, planes, checksum);
    ++open_.at(index).unsent;
    news_ = true;
}

/// Has a chunk written to the receive buffer, or for a device. `packed` is as in finish(). `checksum` is that of the plain chunk,
/// if it is known.
void HierarchicalOp::make_final(std::size_t index, const Buffer &packed, WriteFinal write,
                                std::optional<std::uint64_t> checksum) {
    const Span span = plan_.chunk(index);
    const Buffer held = device_ ? device_->room(in_bytes(span.count)) : nullptr;
    std::byte *const final = held ? held.get() : request_.output(span.begin);
    const bool publishes = gathers() && plan_.combines(index, rank_);
    const bool crosses = publishes && !sends_sum(index);
    const auto is_near = [&](std::size_t rank) { return rank == rank_ || is_local(rank); };
    const bool sampled = publishes && std::ranges::all_of(plan_.operands(index, rank_), is_near) && (packed || !crosses);
    marks_[index] |= kStoring;
    auto store = [=, this, write = std::move(write), save = save_later(index)] {
        save();
        write(final);
        if (!publishes || checksum) return Checksums{checksum.value_or(0)};
        const std::size_t crossing = crossing_bytes(span.count, true);
        return Checksums{plan_.is_grid() ? checksum_of(packed.get(), crossing, sampled)
                                         : checksum_of(final, in_bytes(span.count), sampled),
                         crosses && packed ? kernel::checksum(packed.get(), crossing) : 0};
    };
    work.run(std::move(store), [=, this](Checksums checksums) { finish(index, held, packed, checksums); });
}

/// A chunk is final in the receive buffer or, on a device, in `held`. `packed`: as it goes to other sites, if it is quantized.
void HierarchicalOp::finish(std::size_t index, const Buffer &held, const Buffer &packed, Checksums checksums) {
    marks_[index] |= kFinalIn;
    if (device_)
        device_->store(plan_.chunk(index), held, false, [this] { ++finals_; });
    else
        ++finals_;
    if (gathers() && plan_.combines(index, rank_)) publish(index, held, packed, checksums);
    if (!heads(index)) return;
    OpenChunk &chunk = open_.at(index);
    chunk.complete = true;
    chunk.inputs.clear();
    chunk.sums.clear();
    release();
}

void HierarchicalOp::publish(std::size_t index, const Buffer &held, const Buffer &packed, Checksums checksums) {
    const Span span = plan_.chunk(index);
    const std::size_t bytes = plan_.is_grid() ? crossing_bytes(span.count, true) : in_bytes(span.count);
    const Buffer kept = plan_.is_grid() ? packed : device_ ? device_->parked(held, bytes) : nullptr;
    const std::byte *const final = kept ? kept.get() : request_.result(span.begin);
    const auto &operands = plan_.operands(index, rank_);
    const bool crosses = !sends_sum(index);
    const OutFrame plain = frame_of(FrameKind::gather_chunk, index, final, bytes, kept,
                                    plan_.is_grid() ? 1 : op::size_of(spec().type), checksums.near);
    const auto queue = [&](std::size_t rank, const OutFrame &frame) {
        if (rank == rank_) return;
        members_[rank].outbox.push_back(frame);
        if (heads(index)) ++open_.at(index).unsent;
    };
    if (crosses) {
        const std::size_t crossing = crossing_bytes(span.count, true);
        const OutFrame far =
            packed ? frame_of(FrameKind::gather_chunk, index, packed.get(), crossing, packed, 1, checksums.packed) : plain;
        for (std::size_t site = 0; site < plan_.sites(); ++site)
            queue(plan_.head(index, site), far);
    }
    for (const std::size_t rank : operands)
        queue(rank, plain);
    news_ = true;
}

/// Returns the next chunk whose plain input goes to this member.
std::size_t HierarchicalOp::next_input(Member &member) {
    const std::size_t index = member.inputs.front();
    member.inputs.pop_front();
    if (request_.residual) work.run([this, index] { keep_residual(plan_.chunk(index)); }, [] {});
    return index;
}

/// `read` has the input if that is in the memory of a device.
OutFrame HierarchicalOp::input_frame(std::size_t index, const Buffer &read) const {
    const Span span = plan_.chunk(index);
    const std::size_t bytes = contribution_bytes(index, rank_, receiver(index));
    const std::byte *const input = read ? read.get() : request_.makes_input() ? nullptr : request_.input(span.begin);
    const Buffer keep = plan_.is_grid() || !input ? pool_.get(bytes) : read;
    const std::size_t planes = plan_.is_grid() ? 1 : op::size_of(spec().type);
    OutFrame frame = frame_of(FrameKind::reduce_chunk, index, keep ? keep.get() : input, bytes, keep, planes, 0);
    const bool sampled = !plan_.is_grid() && is_local(receiver(index));
    frame.make = [this, span, input, bytes, sampled, room = keep.get()] {
        if (plan_.is_grid())
            pack_input(span, input, room);
        else if (!input)
            request_.streams->read(span, reinterpret_cast<float *>(room));
        return checksum_of(room ? room : input, bytes, sampled);
    };
    if (work.defers())
        frame.owner = this;
    else
        work.here([&] { frame.make_now(); });
    return frame;
}

void HierarchicalOp::read_ahead(std::size_t to) {
    Member &member = members_[to];
    while (member.outbox.size() + member.reading < kInputsAhead && has_input_for(member)) {
        const std::size_t index = next_input(member);
        ++member.reading;
        device_->read_input(plan_.chunk(index), [this, &member, index](const Buffer &input) {
            --member.reading;
            const Buffer kept = device_->parked(input, in_bytes(plan_.chunk(index).count));
            member.outbox.push_back(input_frame(index, kept));
        });
    }
}

Source HierarchicalOp::source(PeerId to, const FrameHeader &sent) const {
    const std::size_t other = rank_of(to), index = sent.chunk();
    if (other >= members_.size() || sent.hop != rank_ || sent.block() != 0 || index >= plan_.chunks()) return {};
    const Span span = plan_.chunk(index);
    if (sent.kind == FrameKind::gather_chunk) {
        const bool near = plan_.site_of(other) == site_;
        if (!gathers() || !(marks_[index] & kFinalIn) || plan_.source(index, other) != rank_ || (!near && sends_sum(index)))
            return {};
        if (plan_.is_grid()) return sent.bytes == crossing_bytes(span.count, true) ? Source{Source::Memory::gone} : Source{};
        if (sent.bytes != (near ? in_bytes(span.count) : crossing_bytes(span.count, true))) return {};
        if (!near && quantized()) return {Source::Memory::gone};
        return {Source::Memory::recvbuff, request_.result(span.begin)};
    }
    if (sent.kind != FrameKind::reduce_chunk || !(marks_[index] & kSent) || other != receiver(index)) return {};
    if (sent.bytes != contribution_bytes(index, rank_, other)) return {};
    if (plan_.combines(index, rank_) || request_.makes_input() || plan_.is_grid()) return {Source::Memory::gone};
    // The final chunk shows that the parent has received this member's input.
    return marks_[index] & kFinalIn ? Source{} : Source{Source::Memory::sendbuff, request_.input(span.begin)};
}

bool HierarchicalOp::produce(Link &link, OutFrame &frame) {
    const std::size_t rank = rank_of(link.other());
    if (rank >= members_.size()) return false;
    Member &member = members_[rank];
    if (device_) read_ahead(rank);
    const auto sum = member.sums.begin();
    const bool ready = !member.outbox.empty(), has_sum = sum != member.sums.end() && sum->first < member.granted;
    if (!ready && !has_sum && (device_ || !has_input_for(member))) return false;
    const std::size_t bytes = ready     ? member.outbox.front().header.bytes
                              : has_sum ? sum->second.header.bytes
                                        : contribution_bytes(member.inputs.front(), rank_, rank);
    if (!member.credit.admit(link, bytes)) return false;
    if (ready) {  // final chunks first: other members wait for them
        frame = std::move(member.outbox.front());
        member.outbox.pop_front();
    } else if (has_sum) {
        frame = std::move(sum->second);
        member.sums.erase(sum);
    } else {
        frame = input_frame(next_input(member), nullptr);
    }
    request_.tx_bytes += wire::kFrameHeaderBytes + bytes;
    const std::size_t index = frame.header.chunk();
    const bool contributes = frame.header.kind == FrameKind::reduce_chunk;
    if (contributes) marks_[index] |= kSent;
    if (contributes ? plan_.combines(index, rank_) : heads(index)) {
        --open_.at(index).unsent;
        release();  // last, because it can make other links call produce()
    }
    return true;
}

}  // namespace pccl::peer
