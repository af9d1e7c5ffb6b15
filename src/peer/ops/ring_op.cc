// See ring_op.h.
//
// Terms. A *block* is the part of the buffer that one member owns. A *chunk* is a part of a block that travels as one frame,
// named by (block, index in the block): header.index and header.aux. A *hop* is a transfer from a member to its successor:
// header.hop counts the hops of a phase that a chunk has made before this one. A *partial result* is a chunk that some members
// have contributed to (reduce_chunk). A *final* chunk holds the result (gather_chunk).
//
// The path of a chunk of block b among N members: member b+1 starts it with its own input (start_chunk), members b+2 .. b-1
// combine it with theirs and pass it on (combine_and_forward), and member b combines it, finishes it and stores it
// (complete_block_chunk). In the gather phase it continues from member b to b+1 .. b-1, each of which stores it and passes it on
// (take_final).
#include "peer/ops/ring_op.h"

#include "kernel/checked.h"
#include "kernel/hash.h"
#include "kernel/quantize.h"
#include "kernel/reduce.h"
#include "peer/ops/device_steps.h"

namespace pccl::peer {

using op::Phase;
using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

RingOp::RingOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
               const collective::RingPlan &plan, BufferPool &pool, std::size_t bytes_in_flight,
               std::vector<collective::MissingChunk> missing)
    : Operation(id, request, spec_hash, ring), plan_(plan), successor_(ring[plan_.successor()]),
      predecessor_(ring[plan_.predecessor()]), pool_(pool), accumulator_(op::accumulator(request.spec.type, request.spec.op)),
      element_bytes_(op::size_of(request.spec.type)), accumulator_bytes_(op::size_of(accumulator_)),
      missing_(std::move(missing)) {
    const std::size_t members = ring.size();
    for (std::size_t b = 0; b < members; ++b) {
        first_chunk_.push_back(total_chunks_);
        total_chunks_ += plan_.chunks(b);
    }
    first_chunk_.push_back(total_chunks_);
    finals_due_ = plan_.finals_due();
    pipeline_depth_ =
        std::max<std::size_t>(1, bytes_in_flight / std::max<std::size_t>(1, partial_bytes(0, plan_.max_chunk_elements())));
    for (std::size_t i = 0; i < missing_.size(); ++i) {
        const bool held = missing_[i].held[plan_.rank()];
        if (!held)
            ++finals_due_;
        else if (!missing_[i].held[plan_.successor()])
            relays_.push_back(i);
    }
    total_chunks_ += missing_.size();
    marks_.resize(total_chunks_);
    request_.world = static_cast<std::uint32_t>(members);
    request_.algorithm = op::Algorithm::ring;
    request_.chunk_elements = plan_.max_chunk_elements();
    use_device(pool, !request.keeps_finals_in_place());
    if (members == 1) finish_alone();
}

void RingOp::keep_in_cache(std::size_t window_bytes) {
    if (spec().collective == op::Collective::all_reduce && !quantized() && !device_)
        window_ = std::max<std::size_t>(2, window_bytes / std::max<std::size_t>(1, partial_bytes(0, plan_.max_chunk_elements())));
}

/// This member is the only survivor: its own input is the result of all elements that are final nowhere. Its residual does not
/// change.
void RingOp::finish_alone() {
    for (std::size_t i = 0; i < plan_.chunks(0); ++i) {
        const Span span = plan_.chunk(0, i);
        if (device_) {
            device_->keep_input(span);
        } else {
            if (!request_.in_place()) request_.store(span, request_.input(span.begin));
            if (const auto feedback = request_.feedback(span.begin))
                std::memcpy(feedback.lost, feedback.residual, span.count * request_.residual->element_bytes());
        }
        marks_[i] |= kFinalIn;
        ++finals_;
    }
    started_ = plan_.chunks(0);
}

Span RingOp::span_of(const FrameHeader &header) const {
    return is_missing(header) ? missing_[header.chunk()].span : plan_.chunk(header.block(), header.chunk());
}

/// Calls f(index of the chunk, span, number of contributors to its final value).
template <class F> void RingOp::for_each_chunk(F &&f) const {
    for (std::size_t b = 0; b < plan_.members(); ++b) {
        for (std::size_t i = 0; i < plan_.chunks(b); ++i)
            f(first_chunk_[b] + i, plan_.chunk(b, i), plan_.members());
    }
    for (std::size_t i = 0; i < missing_.size(); ++i)
        f(first_chunk_.back() + i, missing_[i].span, missing_[i].members);
}

void RingOp::record_finals() {
    auto finals = std::move(request_.finals);
    for_each_chunk([&](std::size_t chunk, Span span, std::size_t members) {
        if (marks_[chunk] & kFinalIn) finals.push_back({span.begin, span.count, static_cast<std::uint32_t>(members)});
    });
    request_.finals = collective::joined(std::move(finals));
}

/// Partial results that were stored in the receive buffer are replaced by this member's input.
void RingOp::suspend_for_repair() {
    if (device_) device_->finish();  // no chunk becomes final after it was recorded
    record_finals();
    if (device_ || !request_.in_place()) return;
    for_each_chunk([&](std::size_t chunk, Span span, std::size_t) {
        if ((marks_[chunk] & kSaved) && !(marks_[chunk] & kFinalIn))
            request_.undo.put_back(span.begin * element_bytes_, span.count * element_bytes_);
    });
    request_.undo.forget();
}

void RingOp::finish_local() {
    while (!plan_.has(Phase::reduce_to_owner) && started_ < plan_.chunks(plan_.first_block())) {
        if (device_) {
            device_->contribute(plan_.chunk(plan_.first_block(), started_++), nullptr);
        } else {
            OutFrame unsent;
            start_chunk(unsent);
        }
    }
}

/// Returns the bytes on the wire of a contribution (hop 0) or partial result.
std::size_t RingOp::partial_bytes(std::size_t hop, std::size_t elements) const {
    if (quantized()) return kernel::packed_bytes(spec().quantization, spec().type, elements);
    return elements * (hop == 0 ? element_bytes_ : accumulator_bytes_);
}

std::size_t RingOp::payload_bytes(const FrameHeader &header, std::size_t elements) const {
    if (header.kind == FrameKind::reduce_chunk) return partial_bytes(header.hop, elements);
    if (quantized() && !is_missing(header)) return kernel::packed_bytes(spec().quantization, spec().type, elements);
    return elements * element_bytes_;
}

/// Returns this member's input. In place, it has moved to the undo log if the receive buffer has been written.
const std::byte *RingOp::own(std::size_t chunk, std::size_t element) const {
    return marks_[chunk] & kSaved ? request_.saved(element) : request_.input(element);
}

UndoLog::Copy RingOp::save_later(std::size_t chunk, Span span, bool read_soon) {
    if (!request_.overwrites(span) || marks_[chunk] & kSaved) return {};
    const UndoLog::Copy copy = request_.save_later(span, read_soon);
    marks_[chunk] |= kSaved;
    return copy;
}

const char *RingOp::reject_reason(PeerId from, const FrameHeader &header) const {
    if (from != predecessor_) return "a chunk, and it is not the predecessor in the ring";
    if (header.kind == FrameKind::direct_chunk) return "a chunk of a direct exchange in a ring operation";
    if (!plan_.has(phase_of(header.kind))) return "a chunk that this collective does not have";
    if (is_missing(header)) return missing_reject_reason(header);
    if (header.block() >= plan_.members() || header.chunk() >= plan_.chunks(header.block())) return "a chunk that does not exist";
    const bool final = header.kind == FrameKind::gather_chunk;
    const std::size_t arrival = final ? plan_.gather_arrival(header.block()) : plan_.reduce_arrival(header.block());
    if (arrival == 0 || header.hop + 1u != arrival) return "a chunk with an impossible hop count";
    if (marks_[chunk_index(header)] & (final ? kFinalIn | kStoring : kPartialIn)) return "a chunk that it sent before";
    if (header.bytes != payload_bytes(header, plan_.chunk(header.block(), header.chunk()).count))
        return "a chunk of the wrong length";
    return nullptr;
}

const char *RingOp::missing_reject_reason(const FrameHeader &header) const {
    if (header.chunk() >= missing_.size()) return "a chunk that does not exist";
    if (header.kind != FrameKind::gather_chunk || header.hop != 0) return "a chunk with an impossible hop count";
    if (missing_[header.chunk()].held[plan_.rank()] || (marks_[chunk_index(header)] & (kFinalIn | kStoring)))
        return "a chunk that it sent before";
    if (header.bytes != payload_bytes(header, missing_[header.chunk()].span.count)) return "a chunk of the wrong length";
    return nullptr;
}

Intake RingOp::prepare_receive(const FrameHeader &header) {
    if (device_) return Intake::take(device_->room_to_receive(header));
    const std::size_t chunk = chunk_index(header);
    const Span span = span_of(header);
    const bool final = header.kind == FrameKind::gather_chunk;
    const bool as_stored = final ? (!quantized() || is_missing(header)) : (!quantized() && accumulator_ == spec().type);
    const bool fits = as_stored && !(final && request_.keeps_finals_in_place());
    // A partial result is stored in the receive buffer only if scratch memory is crowded and the receive buffer has room for it.
    // At the owner it needs no storage, because it is combined at once.
    const bool has_room = plan_.has(Phase::gather_from_owner) && !(request_.streams && request_.streams->overwrites_input());
    if (fits && (final || (pool_.crowded() && has_room && header.block() != plan_.own_block()))) {
        save_later(chunk, span)();
        if (!final) marks_[chunk] |= kPlaced;
        Intake take{Intake::Action::take, request_.output(span.begin), nullptr, this, ""};
        take.taker_checks = !final && !work.may_defer();
        const bool last = final && !is_missing(header) && !plan_.forwards_gather(header.block());
        take.past_cache = last && request_.past_cache() && !request_.streams;
        return take;
    }
    Intake take = Intake::take(pool_.get(header.bytes));
    take.taker_checks = take.in_place = !final && !quantized() && !work.may_defer();
    return take;
}

Received RingOp::receive(const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    const std::size_t chunk = chunk_index(header);
    const Span span = span_of(header);
    request_.rx_bytes += wire::kFrameHeaderBytes + header.bytes;
    if (device_) return receive_on_device(header, span, keep);
    if (header.kind == FrameKind::gather_chunk) {
        if (marks_[chunk] & (kFinalIn | kStoring)) return Received::part;
        take_final(header, span, payload, keep);
    } else {
        if (marks_[chunk] & kPartialIn) return Received::part;
        if (marks_[chunk] & kPlaced && payload != request_.output(span.begin))
            marks_[chunk] &= static_cast<std::uint8_t>(~kPlaced);
        marks_[chunk] |= kPartialIn;
        if (header.block() == plan_.own_block())
            quantized() ? complete_quantized(header, span, payload, keep) : complete_block_chunk(header, span, payload, keep);
        else
            quantized() ? requantize_and_forward(header, span, payload, keep) : combine_and_forward(header, span, payload, keep);
    }
    if (!std::exchange(damaged_, false)) return finished() ? Received::last : Received::part;
    marks_[chunk] &= static_cast<std::uint8_t>(~(kPartialIn | kPlaced));  // the link requests it again
    return Received::damaged;
}

/// True if the checksum of a plain partial result is verified while it is combined. That is never deferred.
bool RingOp::checks(const FrameHeader &header) const { return !work.may_defer() && !kernel::looks_sampled(header.checksum); }

void RingOp::note_final(const FrameHeader &header) {
    marks_[chunk_index(header)] |= kFinalIn;
    ++finals_;
}

void RingOp::forward(const FrameHeader &header, std::size_t hop, const std::byte *payload, std::size_t bytes, Buffer keep,
                     PackedPtr packed) {
    OutFrame frame;
    frame.header = header;
    frame.header.hop = static_cast<std::uint16_t>(hop);
    frame.header.bytes = static_cast<std::uint32_t>(bytes);
    frame.payload = payload;
    frame.owner = keep ? nullptr : this;
    frame.keep = std::move(keep);
    const bool final = header.kind == FrameKind::gather_chunk;
    frame.planes = is_missing(header) ? static_cast<std::uint8_t>(element_bytes_) : planes(final ? spec().type : accumulator_);
    frame.packed = std::move(packed);
    outbox_.emplace(plan_.send_priority(phase_of(header.kind), hop, header.chunk(), pipeline_depth_), std::move(frame));
}

/// `made_whole`: input that the request makes is needed in one piece.
RingOp::OwnInput RingOp::own_input(std::size_t chunk, Span span, bool made_whole) {
    if (!request_.makes_input()) return {own(chunk, span.begin)};
    Buffer made = made_whole ? pool_.get(span.count * element_bytes_) : nullptr;
    return {made.get(), made};
}

/// For a chunk that is about to become final here: in memory that the final values do not overwrite.
RingOp::OwnInput RingOp::own_input_to_final(std::size_t chunk, Span span, bool made_whole) {
    if (!request_.in_place()) return own_input(chunk, span, made_whole);
    const UndoLog::Copy saving = request_.keeps_finals_in_place() ? UndoLog::Copy{} : save_later(chunk, span, quantized());
    if (marks_[chunk] & kSaved) return {own(chunk, span.begin), nullptr, saving};
    Buffer copy = pool_.get(span.count * element_bytes_);
    return {copy.get(), copy, {copy.get(), own(chunk, span.begin), span.count * element_bytes_}};
}

/// For a chunk whose final values come later. Its input is saved while it is in the cache.
RingOp::OwnInput RingOp::own_input_to_add(std::size_t chunk, Span span) {
    const UndoLog::Copy saving = request_.keeps_finals_in_place() ? UndoLog::Copy{} : save_later(chunk, span);
    return saving.to ? OwnInput{saving.to, nullptr, saving} : own_input(chunk, span, true);
}

/// Any thread.
void RingOp::make(const OwnInput &input, Span span) const {
    if (input.held && request_.makes_input()) request_.streams->read(span, reinterpret_cast<float *>(input.held.get()));
}

/// Any thread.
const std::byte *RingOp::fetch(const OwnInput &input, Span span) const {
    make(input, span);
    input.copy();
    return input.bytes;
}

void RingOp::requantize_and_forward(const FrameHeader &header, Span span, std::byte *payload, const Buffer &keep) {
    const auto round = [=, this, mine = own_input(chunk_index(header), span, false).bytes] {
        if (request_.streams)
            round_streamed(op::Rounding::hop, span, payload);
        else
            kernel::requantize(spec().quantization, spec().type, spec().op, payload, mine, span.count,
                               request_.feedback(span.begin));
        return checksum(payload, header.bytes);
    };
    work.run(round, [=, this](std::uint64_t sum) {
        FrameHeader out = header;
        out.checksum = sum;
        forward(out, header.hop + 1u, payload, header.bytes, keep);
    });
}

void RingOp::combine_and_forward(const FrameHeader &header, Span span, std::byte *payload, const Buffer &keep) {
    const bool input = header.hop == 0;
    const std::size_t bytes = span.count * accumulator_bytes_;
    const bool read_only = !keep && !(marks_[chunk_index(header)] & kPlaced);
    // Widened in place, elements would overwrite others that have not been read.
    const bool apart = read_only || (input && accumulator_ != spec().type);
    const Buffer held = apart ? pool_.get(bytes) : keep;
    std::byte *const result = apart ? held.get() : payload;
    const kernel::Wanted wanted{checks(header), !samples_partials};
    const auto combine = [=, this, arrived = keep, mine = own_input_to_add(chunk_index(header), span)] {
        make(mine, span);
        auto seals = kernel::combine_checked({spec().type, spec().op, input, true}, result, payload, mine.source(), span.count,
                                             wanted, mine.kept());
        if (!wanted.out) seals.out = checksum(result, bytes, header.kind);
        return seals;
    };
    work.run(combine, [=, this](kernel::Seals seals) {
        damaged_ = wanted.in && seals.in != header.checksum;
        if (damaged_) return;
        FrameHeader out = header;
        out.checksum = seals.out;
        forward(out, header.hop + 1u, result, bytes, held);
    });
}

void RingOp::complete_block_chunk(const FrameHeader &header, Span span, std::byte *payload, const Buffer &keep) {
    std::byte *const final = request_.output(span.begin);
    const std::size_t bytes = span.count * element_bytes_;
    const bool gathers = plan_.has(Phase::gather_from_owner);
    const kernel::Wanted wanted{checks(header), !samples && gathers};
    const auto combine = [=, this, arrived = keep, mine = own_input_to_final(chunk_index(header), span, true)] {
        const kernel::Combine how{spec().type, spec().op, header.hop == 0, true};
        make(mine, span);
        auto seals = kernel::combine_and_finish_checked(how, final, payload, mine.source(), span.count, request_.world, wanted,
                                                        mine.kept());
        if (wanted.in && seals.in != header.checksum) {
            if (mine.held) request_.store(span, mine.bytes);
            return seals;
        }
        note_result(span);
        if (gathers && !wanted.out) seals.out = checksum(final, bytes);
        return seals;
    };
    work.run(combine, [=, this](kernel::Seals seals) {
        damaged_ = wanted.in && seals.in != header.checksum;
        if (damaged_) return;
        note_final(header);
        FrameHeader out = header;
        out.kind = FrameKind::gather_chunk;
        out.checksum = seals.out;
        if (gathers) forward(out, 0, final, bytes, nullptr);
    });
}

/// The owner stores the values that the others will unpack, not its more precise ones, so all members hold the same bits.
void RingOp::complete_quantized(const FrameHeader &header, Span span, std::byte *payload, const Buffer &keep) {
    const bool gathers = plan_.has(Phase::gather_from_owner);
    const auto round = [=, this, mine = own_input_to_final(chunk_index(header), span, false)] {
        const std::byte *kept = nullptr;
        if (request_.streams) {
            round_streamed(op::Rounding::owner, span, payload);
            kept = store_packed(span, payload);
        } else {
            kernel::requantize_final(spec().quantization, spec().type, spec().op, payload, fetch(mine, span),
                                     request_.output(span.begin), span.count, request_.world, request_.feedback(span.begin));
        }
        return std::pair(kept, gathers ? checksum(payload, header.bytes) : 0);
    };
    work.run(round, [=, this](std::pair<const std::byte *, std::uint64_t> rounded) {
        const auto [kept, sum] = rounded;
        note_final(header);
        FrameHeader out = header;
        out.kind = FrameKind::gather_chunk;
        out.checksum = sum;
        if (gathers) forward(out, 0, kept ? kept : payload, header.bytes, kept ? nullptr : keep);
    });
}

void RingOp::take_final(const FrameHeader &header, Span span, std::byte *payload, const Buffer &keep) {
    std::byte *const final = request_.output(span.begin);
    const bool packed = quantized() && !is_missing(header);
    const auto pass_on = [=, this, compressed = arrived_packed](const std::byte *kept) {
        note_final(header);
        if (is_missing(header)) {
            if (!missing_[header.chunk()].held[plan_.successor()]) forward(header, 0, final, header.bytes, nullptr, compressed);
        } else if (plan_.forwards_gather(header.block())) {
            const std::byte *const bytes = !packed ? final : kept ? kept : payload;
            forward(header, header.hop + 1u, bytes, header.bytes, packed && !kept ? keep : nullptr, compressed);
        }
    };
    const bool stored = payload == final;  // not if it is packed, arrived early, or repair requires all of it first
    if (stored && !request_.streams) return pass_on(nullptr);
    marks_[chunk_index(header)] |= kStoring;
    const UndoLog::Copy save =
        stored || request_.keeps_finals_in_place() ? UndoLog::Copy{} : save_later(chunk_index(header), span);
    const auto store = [=, this]() -> const std::byte * {
        save();
        if (packed) return store_packed(span, payload);
        if (!stored) request_.store(span, payload);
        note_result(span);
        return nullptr;
    };
    work.run(store, pass_on);
}

// -------------------------------------------------------------------------------------------------------------------- sending --

FrameHeader RingOp::start_header() const {
    FrameHeader start = header(chunk_kind(plan_.phases().first()));
    start.index = static_cast<std::uint32_t>(plan_.first_block());
    start.aux = static_cast<std::uint32_t>(started_);
    return start;
}

FrameHeader RingOp::relay_header() const {
    FrameHeader relay = header(FrameKind::gather_chunk);
    relay.index = static_cast<std::uint32_t>(plan_.members());
    relay.aux = static_cast<std::uint32_t>(relays_[relayed_]);
    return relay;
}

/// Makes the next chunk of the block that begins at this member.
void RingOp::start_chunk(OutFrame &frame) {
    const Span span = plan_.chunk(plan_.first_block(), started_);
    frame.header = start_header();
    const bool reduces = plan_.has(Phase::reduce_to_owner);
    const std::size_t bytes = partial_bytes(0, span.count);
    if (reduces && work.defers()) {
        plan_from_own(frame, span, bytes, pool_);
    } else if (reduces && request_.overwrites(span) && !quantized() && !request_.repairs() && !samples && !samples_partials) {
        place_own(frame, span, bytes, pool_);
        const UndoLog::Copy saving = save_later(first_chunk_[plan_.first_block()] + started_, span);
        work.here([&] {
            frame.header.checksum = kernel::checksum_and_keep(frame.payload, bytes, {saving.to, saving.past_cache});
        });
    } else {
        fill_from_own(frame, span, bytes, pool_);
    }
    if (!reduces) store_own_chunk(frame, span);
    ++started_;
}

/// Makes the next final chunk that this member held from the beginning and its successor misses.
void RingOp::relay_final(OutFrame &frame) {
    frame.header = relay_header();
    const Span span = missing_[relays_[relayed_++]].span;
    frame.header.bytes = static_cast<std::uint32_t>(span.count * element_bytes_);
    frame.payload = request_.result(span.begin);
    frame.owner = this;
    frame.planes = static_cast<std::uint8_t>(element_bytes_);
    frame.header.checksum = checksum(frame.payload, frame.header.bytes);
}

Source RingOp::source(PeerId to, const FrameHeader &sent) const {
    if (to != successor_) return {};
    if (sent.kind == FrameKind::reduce_chunk) return source_of_partial(sent);
    return sent.kind == FrameKind::gather_chunk ? source_of_final(sent) : Source{};
}

Source RingOp::source_of_partial(const FrameHeader &sent) const {
    if (!plan_.has(Phase::reduce_to_owner) || sent.block() >= plan_.members() || sent.chunk() >= plan_.chunks(sent.block()))
        return {};
    const Span span = plan_.chunk(sent.block(), sent.chunk());
    if (sent.bytes != partial_bytes(sent.hop, span.count)) return {};
    const std::size_t chunk = chunk_index(sent);
    if (marks_[chunk] & kFinalIn) return {};  // the final chunk shows that the successor has received this one
    if (sent.hop == 0) {
        if (sent.block() != plan_.first_block() || sent.chunk() >= started_) return {};
        if (quantized() || request_.makes_input()) return {Source::Memory::gone};
        return {Source::Memory::sendbuff, request_.input(span.begin)};
    }
    if (sent.hop != plan_.reduce_arrival(sent.block()) || sent.block() == plan_.own_block() || !(marks_[chunk] & kPartialIn))
        return {};
    return marks_[chunk] & kPlaced ? Source{Source::Memory::recvbuff, request_.result(span.begin)} : Source{Source::Memory::gone};
}

Source RingOp::source_of_final(const FrameHeader &sent) const {
    const bool missing = is_missing(sent);
    if (missing && sent.chunk() >= missing_.size()) return {};
    if (!missing &&
        (!plan_.has(Phase::gather_from_owner) || sent.block() >= plan_.members() || sent.chunk() >= plan_.chunks(sent.block())))
        return {};
    const Span span = span_of(sent);
    if (sent.bytes != payload_bytes(sent, span.count) || (!missing && sent.hop != plan_.gather_arrival(sent.block()))) return {};
    const bool starts = !missing && !plan_.has(Phase::reduce_to_owner) && sent.block() == plan_.first_block();
    const bool held = marks_[chunk_index(sent)] & kFinalIn || (missing && missing_[sent.chunk()].held[plan_.rank()]);
    if (starts ? sent.chunk() >= started_ : !held) return {};
    if (quantized() && !missing) return {Source::Memory::gone};
    return starts ? Source{Source::Memory::sendbuff, request_.input(span.begin)}
                  : Source{Source::Memory::recvbuff, request_.result(span.begin)};
}

/// Returns the kind and priority of the next frame whose chunk begins at this member. The priority of a chunk to relay is its
/// index in `missing_`.
std::pair<RingOp::Next, std::size_t> RingOp::next_own() const {
    const std::size_t window = std::max(window_, 2 * lanes_);  // a lane sends one chunk and has the next one
    const bool is_open = started_ < window || work.defers() ||
                         marks_[first_chunk_[plan_.first_block()] + started_ - window] & (kFinalIn | kStoring);
    const bool to_start = is_open && started_ < plan_.chunks(plan_.first_block());
    const std::size_t starting = to_start ? plan_.send_priority(plan_.phases().first(), 0, started_, pipeline_depth_) : kNever;
    const std::size_t relaying = relayed_ < relays_.size() ? relays_[relayed_] : kNever;
    if (relaying != kNever && relaying <= starting) return {Next::relay, relaying};
    return {to_start ? Next::start : Next::nothing, starting};
}

/// The frame with the lowest priority is sent first.
RingOp::Next RingOp::next() const {
    const std::size_t forwarding = outbox_.empty() ? kNever : outbox_.begin()->first;
    if (device_) return outbox_.empty() ? Next::nothing : Next::forward;
    const auto [own, priority] = next_own();
    const bool own_first = own == Next::relay ? priority <= forwarding : priority < forwarding;
    return own_first || outbox_.empty() ? own : Next::forward;
}

std::size_t RingOp::next_bytes(Next next) const {
    switch (next) {
    case Next::nothing: break;
    case Next::forward: return outbox_.begin()->second.header.bytes;
    case Next::start: return partial_bytes(0, plan_.chunk(plan_.first_block(), started_).count);
    case Next::relay: return missing_[relays_[relayed_]].span.count * element_bytes_;
    }
    return 0;
}

void RingOp::posted_at(Link &link) {
    if (link.other() == successor_) to_successor_.posted(link);
}

bool RingOp::produce(Link &link, OutFrame &frame) {
    if (link.other() != successor_) return false;
    lanes_ = link.sending_lanes();
    if (device_) read_ahead();
    const Next kind = next();
    if (kind == Next::nothing || !to_successor_.admit(link, next_bytes(kind))) return false;
    if (kind == Next::start) start_chunk(frame);
    if (kind == Next::relay) relay_final(frame);
    if (kind == Next::forward) {
        frame = std::move(outbox_.begin()->second);
        outbox_.erase(outbox_.begin());
    }
    request_.tx_bytes += wire::kFrameHeaderBytes + frame.header.bytes;
    return true;
}

}  // namespace pccl::peer
