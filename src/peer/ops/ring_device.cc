// The steps of a ring whose buffers are in the memory of a device. See ring_op.h and device_steps.h.
//
// A step is queued when its chunk has arrived. The functions given to it run when the device has done it: they put the chunk into
// the outbox, and count it as final. Chunks that begin at this member are read before the successor can take them.
#include "peer/ops/device_steps.h"
#include "peer/ops/ring_op.h"

namespace pccl::peer {

using op::Phase;
using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// Chunks that are in the outbox or being read for it. More would take pinned memory from other operations.
constexpr std::size_t kAhead = 4;

}  // namespace

Received RingOp::receive_on_device(const FrameHeader &header, Span span, const Buffer &payload) {
    const std::size_t chunk = chunk_index(header);
    const bool first = header.hop == 0;
    const auto final = [this, chunk] {
        marks_[chunk] |= kFinalIn;
        ++finals_;
    };
    if (header.kind == FrameKind::gather_chunk) {
        const bool missing = is_missing(header);
        marks_[chunk] |= kStoring;
        if (missing ? !missing_[header.chunk()].held[plan_.successor()] : plan_.forwards_gather(header.block())) {
            const Buffer next = device_->parked(payload, header.bytes);
            forward(header, missing ? 0 : header.hop + 1u, next.get(), header.bytes, next, arrived_packed);
        }
        device_->store(span, payload, quantized() && !missing, final);
    } else if (marks_[chunk] |= kPartialIn; header.block() != plan_.own_block()) {
        device_->combine(span, first, payload,
                         [this, header](const Buffer &partial) { send_from_device(header, header.hop + 1u, partial); });
    } else {
        DeviceSteps::Ready send;
        if (plan_.has(Phase::gather_from_owner)) {
            FrameHeader out = header;
            out.kind = FrameKind::gather_chunk;
            send = [this, out](const Buffer &result) { send_from_device(out, 0, result); };
        }
        device_->complete(span, first, payload, send, final);
    }
    return finished() ? Received::last : Received::part;
}

void RingOp::send_from_device(FrameHeader header, std::size_t hop, const Buffer &chunk) {
    header.hop = static_cast<std::uint16_t>(hop);
    const std::size_t bytes = payload_bytes(header, span_of(header).count);
    const Buffer payload = device_->parked(chunk, bytes);
    header.checksum = checksum(payload.get(), bytes);
    forward(header, hop, payload.get(), bytes, payload);
}

void RingOp::read_ahead() {
    while (outbox_.size() + reading_ < kAhead) {
        const Next kind = next_own().first;
        if (kind == Next::nothing) return;
        const FrameHeader header = kind == Next::start ? start_header() : relay_header();
        const auto send = [this, header](const Buffer &chunk) {
            --reading_;
            send_from_device(header, 0, chunk);
        };
        ++reading_;
        if (kind == Next::start) {
            ++started_;
            device_->contribute(span_of(header), send);
        } else {
            ++relayed_;
            device_->read_result(span_of(header), send);
        }
    }
}

}  // namespace pccl::peer
