// See hierarchical_op.h. hierarchical_sums.cc has the arithmetic.
//
// The life of a chunk: every member of a site sends its input to the chunk's head (contribute), which stores it (take_input).
// With the last input, the head computes the sum of the site (sum_up) and sends it to the heads that compute the final chunk
// (send_sum). With the last sum, such a head computes it (complete) and sends it to its site and, as the owner, to the other
// heads (publish). Those store it and send it to their sites (take_final). When all frames of a chunk have been sent, its memory
// is released and the senders are granted further chunks (release).
#include "peer/hierarchical_op.h"

#include <algorithm>

#include "kernel/hash.h"
#include "kernel/quantize.h"
#include "peer/device_steps.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// Inputs that are in a member's outbox or being read for it from a device. More would take pinned memory from other operations.
constexpr std::size_t kInputsAhead = 2;

}  // namespace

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
        members_[r].granted = grant(r, 0);
    }
    for (std::size_t chunk = 0; chunk < plan_.chunks(); ++chunk)
        finals_due_ += is_due(chunk);
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::hierarchical;
    request_.chunk_elements = plan_.max_chunk_elements();
    request_.reduced_on_device = false;
    use_device(pool, true);
    granted_ = members_[rank].granted;
    open_window();
}

/// Another algorithm can continue the operation.
void HierarchicalOp::suspend_for_repair() {
    request_.reduced_on_device = was_on_device_;
    Operation::suspend_for_repair();
}

/// Returns the limit of the chunks that a head accepts when it has released this many of its chunks.
std::size_t HierarchicalOp::grant(std::size_t rank, std::size_t released) const {
    return plan_.nth_chunk(rank, released + window_);
}

/// Returns the bytes that a sum or a final chunk takes between two sites.
std::size_t HierarchicalOp::crossing_bytes(std::size_t elements, bool final) const {
    if (quantized()) return kernel::packed_bytes(spec().quantization, spec().type, elements);
    return final ? in_bytes(elements) : elements * op::size_of(accumulator_);
}

/// True if the head in another site needs the sum of this site.
bool HierarchicalOp::sends_sum(std::size_t chunk) const {
    for (std::size_t site = 0; site < plan_.sites(); ++site) {
        if (site != site_ && plan_.completes(chunk, site)) return true;
    }
    return false;
}

void HierarchicalOp::save(std::size_t chunk) {
    const Span span = plan_.chunk(chunk);
    if (!request_.overwrites(span) || marks_[chunk] & kSaved) return;
    request_.save(span);
    marks_[chunk] |= kSaved;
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
    if (!heads(header.chunk())) return "an input to a chunk that another member combines";
    if (header.chunk() >= granted_) return "a chunk beyond its credit";
    if (plan_.chunks_below(rank_, header.chunk()) < released_) return "a chunk that it sent before";
    return plan_.site_of(header.hop) == site_ ? input_reject_reason(header) : sum_reject_reason(header);
}

const char *HierarchicalOp::input_reject_reason(const FrameHeader &header) const {
    const Headed &chunk = headed(header.chunk());
    if (header.bytes != in_bytes(plan_.chunk(header.chunk()).count)) return "a chunk of the wrong length";
    if (chunk.inputs.empty() || chunk.inputs[plan_.place_of(header.hop)]) return "a chunk that it sent before";
    return nullptr;
}

const char *HierarchicalOp::sum_reject_reason(const FrameHeader &header) const {
    const std::size_t index = header.chunk(), site = plan_.site_of(header.hop);
    if (plan_.head(index, site) != header.hop) return "a sum that another member of its site computes";
    if (!plan_.completes(index, site_)) return "a sum that the head in another site needs";
    if (header.bytes != crossing_bytes(plan_.chunk(index).count, false)) return "a chunk of the wrong length";
    const Headed &chunk = headed(index);
    return chunk.complete || chunk.sums[site] ? "a chunk that it sent before" : nullptr;
}

/// A final chunk comes from the head in this site or, to a head that does not compute it, from the owner.
const char *HierarchicalOp::final_reject_reason(const FrameHeader &header) const {
    const std::size_t index = header.chunk(), count = plan_.chunk(index).count;
    const bool mine = heads(index);
    if (mine && plan_.completes(index, site_)) return "a final chunk that this member computes";
    if (header.hop != plan_.head(index, mine ? plan_.owner_site(index) : site_))
        return "a final chunk that another member distributes";
    const bool contributed =
        mine ? (marks_[index] & kSumSent) != 0 : plan_.chunks_below(header.hop, index) < members_[header.hop].inputs;
    if (!contributed) return "a final chunk that lacks this member's contribution";
    if (marks_[index] & kFinalIn) return "a final chunk that it sent before";
    return header.bytes == (mine ? crossing_bytes(count, true) : in_bytes(count)) ? nullptr : "a chunk of the wrong length";
}

Intake HierarchicalOp::prepare_receive(const FrameHeader &header) {
    if (header.kind == FrameKind::reduce_credit) return {Intake::Action::take, nullptr, nullptr, nullptr, ""};
    const bool final = header.kind == FrameKind::gather_chunk, packed = quantized() && heads(header.chunk());
    if (device_ && final && !packed) return Intake::take(device_->room(header.bytes));
    if (device_ || !final || packed) return Intake::take(pool_.get(header.bytes));
    save(header.chunk());
    return {Intake::Action::take, request_.output(plan_.chunk(header.chunk()).begin), nullptr, this, ""};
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
        take_input(index, plan_.place_of(header.hop), keep);
    } else {
        Headed &chunk = headed(index);
        chunk.sums[plan_.site_of(header.hop)] = keep;
        if (--chunk.sums_missing == 0) complete(index);
    }
    return finished() ? Received::last : Received::part;
}

void HierarchicalOp::take_input(std::size_t index, std::size_t place, const Buffer &input) {
    Headed &chunk = headed(index);
    chunk.inputs[place] = input;
    if (--chunk.inputs_missing == 0) sum_up(index);
}

void HierarchicalOp::take_final(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    const std::size_t index = header.chunk();
    const Span span = plan_.chunk(index);
    Buffer held = keep;
    if (quantized() && heads(index)) {
        held.reset();
        std::byte *const final = room_for_final(index, held);
        kernel::dequantize_output(spec().quantization, spec().type, final, payload, span.count);
    } else if (!device_) {
        save(index);
        if (payload != request_.output(span.begin)) request_.store(span, payload);  // it arrived before the operation was posted
        held.reset();
    }
    finish(index, held, nullptr);
}

/// Returns the members whose frames the first chunk that is not final waits for.
std::vector<PeerId> HierarchicalOp::waits_for() const {
    if (finished()) return {};
    // Without a result of its own, a chunk keeps its head waiting until the sum of the site is sent.
    const auto is_open = [&](std::size_t c) { return is_due(c) ? !(marks_[c] & kFinalIn) : heads(c) && !(marks_[c] & kSumSent); };
    std::size_t index = 0;
    while (index < marks_.size() && !is_open(index))
        ++index;
    if (index == marks_.size()) return {};
    if (!heads(index)) return {ring_[plan_.head(index, site_)]};
    std::vector<PeerId> missing;
    if (plan_.chunks_below(rank_, index) >= released_ + headed_.size()) {  // it has no room until earlier chunks have been sent
        for (std::size_t rank = 0; rank < ring_.size(); ++rank) {
            if (!members_[rank].outbox.empty() || !members_[rank].sums.empty()) missing.push_back(ring_[rank]);
        }
        return missing;
    }
    const Headed &chunk = headed(index);
    for (std::size_t place = 0; place < chunk.inputs.size(); ++place) {
        const std::size_t rank = plan_.members_of(site_)[place];
        if (rank != rank_ && !chunk.inputs[place]) missing.push_back(ring_[rank]);
    }
    if (!missing.empty()) return missing;
    if (!plan_.completes(index, site_)) return {ring_[plan_.head(index, plan_.owner_site(index))]};
    for (std::size_t site = 0; site < chunk.sums.size(); ++site) {
        if (site != site_ && !chunk.sums[site]) missing.push_back(ring_[plan_.head(index, site)]);
    }
    return missing;
}

// -------------------------------------------------------------------------------------------------------------------- sending --

/// Prepares the chunks that this member has granted. The sum of a site with one member needs no input of others.
void HierarchicalOp::open_window() {
    const std::size_t end = plan_.chunks_below(rank_, granted_), others = plan_.members_of(site_).size() - 1;
    while (released_ + headed_.size() < end) {
        const std::size_t index = plan_.nth_chunk(rank_, released_ + headed_.size());
        Headed &chunk = headed_.emplace_back();
        chunk.inputs.resize(others + 1);
        chunk.sums.resize(plan_.sites());
        chunk.inputs_missing = others;
        chunk.sums_missing = plan_.completes(index, site_) ? plan_.sites() : 1;
        if (device_)
            read_own(index);
        else if (others == 0)
            sum_up(index);
    }
}

/// Releases the memory of chunks that need no more frames, and grants the other members equally many further chunks. A credit is
/// sent when a quarter of the window is free, so that there are few of them.
void HierarchicalOp::release() {
    while (!headed_.empty() && headed_.front().complete && headed_.front().unsent == 0) {
        headed_.pop_front();
        ++released_;
    }
    const std::size_t limit = grant(rank_, released_),
                      more = plan_.chunks_below(rank_, limit) - plan_.chunks_below(rank_, granted_);
    if (limit <= granted_ || (limit < plan_.chunks() && more < (window_ + 3) / 4)) return;
    granted_ = limit;
    open_window();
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
                                  const Buffer &keep, std::size_t planes) const {
    OutFrame frame;
    frame.header = own_header(kind, chunk);
    frame.header.bytes = static_cast<std::uint32_t>(bytes);
    frame.header.checksum = kernel::checksum(payload, bytes);
    frame.payload = payload;
    frame.keep = keep;
    frame.owner = keep ? nullptr : this;
    frame.planes = static_cast<std::uint8_t>(planes);
    frame.packed = std::make_shared<Packed>();  // compressed once for all receivers
    return frame;
}

/// Queues the sum of this site for the other heads that compute the final chunk.
void HierarchicalOp::send_sum(std::size_t index, const Buffer &sum) {
    const std::size_t bytes = crossing_bytes(plan_.chunk(index).count, false),
                      planes = quantized() ? 1 : op::size_of(accumulator_);
    const OutFrame frame = frame_of(FrameKind::reduce_chunk, index, sum.get(), bytes, sum, planes);
    for (std::size_t site = 0; site < plan_.sites(); ++site) {
        if (site == site_ || !plan_.completes(index, site)) continue;
        members_[plan_.head(index, site)].sums.emplace(index, frame);
        ++headed(index).unsent;
    }
    news_ = true;
}

/// A chunk is final in the receive buffer or, on a device, in `held`. `packed`: as it goes to other sites, if it is quantized.
void HierarchicalOp::finish(std::size_t index, const Buffer &held, const Buffer &packed) {
    marks_[index] |= kFinalIn;
    if (device_)
        device_->store(plan_.chunk(index), held, false, [this] { ++finals_; });
    else
        ++finals_;
    if (!heads(index)) return;
    Headed &chunk = headed(index);
    chunk.complete = true;
    chunk.inputs.clear();
    chunk.sums.clear();
    if (gathers()) publish(index, held, packed);
    release();
}

void HierarchicalOp::publish(std::size_t index, const Buffer &held, const Buffer &packed) {
    const Span span = plan_.chunk(index);
    const std::size_t bytes = in_bytes(span.count);
    const Buffer kept = device_ ? device_->parked(held, bytes) : nullptr;
    const OutFrame plain = frame_of(FrameKind::gather_chunk, index, kept ? kept.get() : request_.result(span.begin), bytes, kept,
                                    op::size_of(spec().type));
    Headed &chunk = headed(index);
    const auto queue = [&](std::size_t rank, const OutFrame &frame) {
        members_[rank].outbox.push_back(frame);
        ++chunk.unsent;
    };
    if (plan_.owner_site(index) == site_) {  // first the frames with a long way
        const OutFrame far =
            packed ? frame_of(FrameKind::gather_chunk, index, packed.get(), crossing_bytes(span.count, true), packed, 1) : plain;
        for (std::size_t site = 0; site < plan_.sites(); ++site) {
            if (!plan_.completes(index, site)) queue(plan_.head(index, site), far);
        }
    }
    for (const std::size_t rank : plan_.members_of(site_)) {
        if (rank != rank_) queue(rank, plain);
    }
    news_ = true;
}

/// True if this member has an input for a member of its site that it may send now, and that no device must read first.
bool HierarchicalOp::has_input_for(const Member &member, std::size_t rank) const {
    if (plan_.site_of(rank) != site_ || rank == rank_) return false;
    return plan_.nth_chunk(rank, member.inputs) < std::min(member.granted, plan_.chunks());
}

void HierarchicalOp::contribute(std::size_t to, OutFrame &frame) {
    const std::size_t index = plan_.nth_chunk(to, members_[to].inputs++);
    const Span span = plan_.chunk(index);
    frame = frame_of(FrameKind::reduce_chunk, index, request_.input(span.begin), in_bytes(span.count), nullptr,
                     op::size_of(spec().type));
    keep_residual(span);
}

void HierarchicalOp::read_ahead(std::size_t to) {
    Member &member = members_[to];
    while (member.outbox.size() + member.reading < kInputsAhead && has_input_for(member, to)) {
        const std::size_t index = plan_.nth_chunk(to, member.inputs++);
        const Span span = plan_.chunk(index);
        ++member.reading;
        keep_residual(span);
        device_->read_input(span, [this, to, index, bytes = in_bytes(span.count)](const Buffer &input) {
            --members_[to].reading;
            const Buffer kept = device_->parked(input, bytes);
            members_[to].outbox.push_back(
                frame_of(FrameKind::reduce_chunk, index, kept.get(), bytes, kept, op::size_of(spec().type)));
        });
    }
}

Source HierarchicalOp::source(PeerId to, const FrameHeader &sent) const {
    const std::size_t other = rank_of(to), index = sent.chunk();
    if (other >= members_.size() || sent.hop != rank_ || sent.block() != 0 || index >= plan_.chunks()) return {};
    const Span span = plan_.chunk(index);
    const bool final = sent.kind == FrameKind::gather_chunk, near = plan_.site_of(other) == site_;
    if (!final && sent.kind != FrameKind::reduce_chunk) return {};
    if (sent.bytes != (near ? in_bytes(span.count) : crossing_bytes(span.count, final))) return {};
    if (final) {
        if (!gathers() || !heads(index) || !(marks_[index] & kFinalIn) || (!near && plan_.completes(index, plan_.site_of(other))))
            return {};
        if (!near && quantized()) return {Source::Memory::gone};
        return {Source::Memory::recvbuff, request_.result(span.begin)};
    }
    if (!near) return heads(index) && marks_[index] & kSumSent ? Source{Source::Memory::gone} : Source{};
    // The final chunk shows that the head has received this member's input.
    const bool was_sent = plan_.head(index, site_) == other && plan_.chunks_below(other, index) < members_[other].inputs;
    if (!was_sent || marks_[index] & kFinalIn) return {};
    return {Source::Memory::sendbuff, request_.input(span.begin)};
}

bool HierarchicalOp::produce(Link &link, OutFrame &frame) {
    const std::size_t rank = rank_of(link.other());
    if (rank >= members_.size()) return false;
    Member &member = members_[rank];
    if (device_) read_ahead(rank);
    const auto sum = member.sums.begin();
    const bool ready = !member.outbox.empty(), has_sum = sum != member.sums.end() && sum->first < member.granted;
    if (!ready && !has_sum && (device_ || !has_input_for(member, rank))) return false;
    const std::size_t bytes = ready     ? member.outbox.front().header.bytes
                              : has_sum ? sum->second.header.bytes
                                        : in_bytes(plan_.chunk(plan_.nth_chunk(rank, member.inputs)).count);
    if (!member.credit.admit(link, bytes)) return false;
    if (ready) {  // final chunks first: other members wait for them
        frame = std::move(member.outbox.front());
        member.outbox.pop_front();
    } else if (has_sum) {
        frame = std::move(sum->second);
        member.sums.erase(sum);
        marks_[frame.header.chunk()] |= kSumSent;
    } else {
        contribute(rank, frame);
    }
    request_.tx_bytes += wire::kFrameHeaderBytes + frame.header.bytes;
    if (heads(frame.header.chunk())) {
        --headed(frame.header.chunk()).unsent;
        release();  // last, because it can make other links call produce()
    }
    return true;
}

}  // namespace pccl::peer
