// See ring_op.h.
#include "peer/ops/ring_op.h"

namespace pccl::peer {

using op::Phase;
using wire::FrameHeader;
using wire::FrameKind;

RingOp::RingOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
               const collective::RingPlan &plan, BufferPool &pool, std::size_t bytes_in_flight,
               std::vector<collective::MissingChunk> missing)
    : Operation(id, request, spec_hash, pool, {.keeps_finals = true}), plan_(plan), predecessor_(ring[plan.predecessor()]),
      input_form_(request.spec.quantized() ? Form::packed : Form::plain), missing_(std::move(missing)), first_chunk_{0},
      finals_due_(plan.finals_due()) {
    if (ring.size() > 1) add_partner(ring[plan_.successor()]);
    if (ring.size() > 2) add_partner(predecessor_);
    for (std::size_t block = 0; block < ring.size(); ++block)
        first_chunk_.push_back(first_chunk_.back() + plan_.chunks(block));
    marks_.resize(first_chunk_.back() + missing_.size());
    const std::size_t chunk_bytes = std::max<std::size_t>(1, steps_->bytes_of(input_form_, plan_.max_chunk_elements()));
    pipeline_depth_ = std::max<std::size_t>(1, bytes_in_flight / chunk_bytes);
    for (std::size_t i = 0; i < missing_.size(); ++i) {
        if (!missing_[i].held[plan_.rank()])
            ++finals_due_;
        else if (!missing_[i].held[plan_.successor()])
            relays_.push_back(i);
    }
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = op::Algorithm::ring;
    request_.chunk_elements = plan_.max_chunk_elements();
    // The input of the only survivor is the result of all elements that are final nowhere.
    for (; ring.size() == 1 && started_ < plan_.chunks(0); ++started_, ++finals_) {
        steps_->keep_input(plan_.chunk(0, started_));
        marks_[started_] |= kFinal;
    }
}

void RingOp::keep_in_cache(std::size_t window_bytes) {
    if (spec().collective == op::Collective::all_reduce && input_form_ == Form::plain && steps_->lead(1) == 0)
        window_ =
            std::max<std::size_t>(2, window_bytes / std::max<std::size_t>(1, request_.in_bytes(plan_.max_chunk_elements())));
}

Chunk RingOp::chunk_of(std::size_t block, std::size_t index) const {
    return {is_missing(block) ? missing_[index].span : plan_.chunk(block, index), first_chunk_[block] + index};
}

op::FinalRange RingOp::range_of(std::size_t chunk) const {
    const auto block = static_cast<std::size_t>(std::ranges::upper_bound(first_chunk_, chunk) - first_chunk_.begin() - 1);
    const std::size_t index = chunk - first_chunk_[block];
    const op::Span span = chunk_of(block, index).span;
    return {span.begin, span.count, static_cast<std::uint32_t>(is_missing(block) ? missing_[index].members : plan_.members())};
}

// ---------------------------------------------------------------------------------------------------------------- receiving --

Form RingOp::form_of(const FrameHeader &header) const {
    if (is_missing(header.block())) return Form::plain;
    return header.kind == FrameKind::reduce_chunk && header.hop > 0 && input_form_ == Form::plain ? Form::wide : input_form_;
}

Onward RingOp::onward(const FrameHeader &final) const {
    const bool forwards =
        is_missing(final.block()) ? !missing_[final.chunk()].held[plan_.successor()] : plan_.forwards_gather(final.block());
    if (!forwards) return {};
    return form_of(final) == Form::packed ? Onward{{}, with(kSuccessor)} : Onward{with(kSuccessor), {}};
}

const char *RingOp::reject_reason(PeerId from, const FrameHeader &header) const {
    if (from != predecessor_) return "a chunk, and it is not the predecessor in the ring";
    if (header.kind != FrameKind::reduce_chunk && header.kind != FrameKind::gather_chunk)
        return "a frame of another algorithm in a ring operation";
    if (!plan_.has(phase_of(header.kind))) return "a chunk that this collective does not have";
    const std::size_t block = header.block();
    if (block > plan_.members() || header.chunk() >= (is_missing(block) ? missing_.size() : plan_.chunks(block)))
        return "a chunk that does not exist";
    const bool final = header.kind == FrameKind::gather_chunk;
    const std::size_t arrival = is_missing(block) ? final : final ? plan_.gather_arrival(block) : plan_.reduce_arrival(block);
    if (header.hop + 1U != arrival) return "a chunk with an impossible hop count";
    const Chunk chunk = chunk_of(block, header.chunk());
    if (marks_[chunk.number] & (final ? kStoring : kStarted) ||
        (is_missing(block) && missing_[header.chunk()].held[plan_.rank()]))
        return "a chunk that it sent before";
    return header.bytes == steps_->bytes_of(form_of(header), chunk.span.count) ? nullptr : "a chunk of the wrong length";
}

Intake RingOp::prepare_receive(const FrameHeader &header) {
    const Chunk chunk = chunk_of(header.block(), header.chunk());
    if (header.kind == FrameKind::gather_chunk) return steps_->room_for_final(chunk, form_of(header), onward(header));
    // A reduce-scatter has no room for other members' blocks. At the owner, a partial result does not wait.
    const bool may_place = plan_.has(Phase::gather_from_owner) && header.block() != plan_.own_block();
    return steps_->room_for_partial(chunk, form_of(header), may_place);
}

bool RingOp::take(const Arrival &arrival) {
    const FrameHeader &header = arrival.header;
    const Chunk chunk = chunk_of(header.block(), header.chunk());
    const auto done = [this, number = chunk.number] {
        marks_[number] |= kFinal;
        ++finals_;
    };
    const auto send = [&](FrameKind kind) { return sender(kind, header.block(), header.chunk()); };
    if (header.kind == FrameKind::gather_chunk) {
        marks_[chunk.number] |= kStoring;
        steps_->store_and_forward(chunk, arrival, form_of(header), onward(header), send(header.kind), done);
        return true;
    }
    const bool is_owner = header.block() == plan_.own_block();
    const Receivers to = !is_owner || plan_.has(Phase::gather_from_owner) ? with(kSuccessor) : Receivers{};
    const bool is_intact = is_owner ? steps_->finish(chunk, arrival, form_of(header), to, send(FrameKind::gather_chunk), done)
                                    : steps_->add_and_forward(chunk, arrival, form_of(header), to, send(header.kind));
    if (is_intact) marks_[chunk.number] |= kStarted;
    return is_intact;
}

// ------------------------------------------------------------------------------------------------------------------ sending --

/// The function captures little enough to need no allocation.
ChunkSteps::Send RingOp::sender(FrameKind kind, std::size_t block, std::size_t index, bool begins_here) {
    beginning_ += begins_here;
    return [this, at = static_cast<std::uint32_t>(index), of = static_cast<std::uint16_t>(block), kind,
            begins_here](Payload &&made) {
        beginning_ -= begins_here;
        queue(std::move(made), kind, of, at);
    };
}

void RingOp::queue(Payload &&payload, FrameKind kind, std::size_t block, std::size_t index) {
    const bool final = kind == FrameKind::gather_chunk;
    const std::size_t hop = is_missing(block) ? 0 : final ? plan_.gather_arrival(block) : plan_.reduce_arrival(block);
    address(payload.frame, kind, hop, block, index);
    const bool is_relayed = is_missing(block) && missing_[index].held[plan_.rank()];
    outbox_.emplace(is_relayed ? index : plan_.send_priority(phase_of(kind), hop, index, pipeline_depth_), std::move(payload));
}

/// Returns the priority of the next chunk of the block that begins at this member, or kNever if none can start now.
std::size_t RingOp::start_priority() const {
    const std::size_t window = std::max(window_, 2 * lanes_);  // a lane sends one chunk and has the next one
    const bool is_open =
        started_ < window || steps_->work.defers() || marks_[first_chunk_[plan_.first_block()] + started_ - window] & kStoring;
    if (!is_open || started_ == plan_.chunks(plan_.first_block())) return kNever;
    return plan_.send_priority(plan_.phases().first(), 0, started_, pipeline_depth_);
}

/// Starts a chunk, or relays a final chunk that this member held from the beginning. False: the outbox has enough frames.
bool RingOp::begin_next() {
    const std::size_t starting = start_priority();
    const std::size_t relaying = relayed_ < relays_.size() ? relays_[relayed_] : kNever;
    const std::size_t waiting = outbox_.empty() ? kNever : outbox_.begin()->first;
    const std::size_t next = std::min(starting, relaying);
    if (next == kNever || (next >= waiting && steps_->lead(1) == 0)) return false;
    if (steps_->lead(1) > 0 && outbox_.size() + beginning_ >= steps_->lead(1)) return false;
    if (relaying <= starting) {
        ++relayed_;
        steps_->forward_result(chunk_of(plan_.members(), relaying), with(kSuccessor),
                               sender(FrameKind::gather_chunk, plan_.members(), relaying, true));
    } else {
        const std::size_t index = started_++;
        steps_->start(chunk_of(plan_.first_block(), index), input_form_, with(kSuccessor),
                      sender(chunk_kind(plan_.phases().first()), plan_.first_block(), index, true));
    }
    return true;
}

bool RingOp::produce(Link &link, OutFrame &frame) {
    if (plan_.members() == 1 || link.other() != peer_of(kSuccessor)) return false;
    lanes_ = link.sending_lanes();
    // Steps that work ahead start several chunks at once, which can share a launch.
    const bool has_enough = outbox_.size() + beginning_ > steps_->lead(1) / 2 && steps_->lead(1) > 0;
    while (!has_enough && begin_next()) {
    }
    if (outbox_.empty()) return false;
    Payload &next = outbox_.begin()->second;
    if (!hand_over(link, kSuccessor, next, frame, first_chunk_[next.frame.header.block()] + next.frame.header.chunk()))
        return false;
    outbox_.erase(outbox_.begin());
    return true;
}

void RingOp::finish_local() {
    while (!plan_.has(Phase::reduce_to_owner) && started_ < plan_.chunks(plan_.first_block()))
        steps_->start(chunk_of(plan_.first_block(), started_++), input_form_, {}, [](Payload && /*unsent*/) {});
}

}  // namespace pccl::peer
