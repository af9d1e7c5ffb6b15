// The steps of a one-hop operation whose buffers are in the memory of a device. See one_hop_op.h and device_steps.h.
#include "peer/ops/device_steps.h"
#include "peer/ops/one_hop_op.h"

namespace pccl::peer {

using op::Span;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// Chunks that are in a member's outbox or being read for it. More would take pinned memory from other operations.
constexpr std::size_t kAhead = 2;

}  // namespace

void OneHopOp::store_on_device(const FrameHeader &header, const Buffer &payload) {
    members_[header.block()].marks[header.chunk()] |= kFinalIn;
    device_->store(plan_.chunk(header.block(), header.chunk()), payload, quantized(), [this] { ++finals_; });
}

void OneHopOp::publish_from_device(std::size_t index, const Buffer &chunk) {
    const std::size_t bytes = payload_bytes(plan_.chunk(rank_, index).count);
    const Buffer parked = device_->parked(chunk, bytes);
    publish(index, parked, checksum(parked.get(), bytes));
}

/// The chunk is complete for other frames at once. Its memory is released when it has been sent to all or, if nobody else
/// receives it, when the device has stored it.
void OneHopOp::complete_on_device(std::size_t index) {
    OwnChunk &chunk = own_chunks_[index - released_];
    std::vector<Buffer> others;
    for (std::size_t i = 0; i + 1 < ring_.size(); ++i)
        others.push_back(chunk.contributions[plan_.contributor(rank_, i)]);
    chunk.contributions.clear();
    chunk.complete = true;
    chunk.unsent = gathers() ? ring_.size() - 1 : 1;
    DeviceSteps::Ready send;
    if (gathers()) send = [this, index](const Buffer &result) { publish_from_device(index, result); };
    device_->complete(plan_.chunk(rank_, index), others, send, [this, index] {
        members_[rank_].marks[index] |= kFinalIn;
        ++finals_;
        if (gathers()) return;
        own_chunks_[index - released_].unsent = 0;
        release();
    });
}

/// Reads the next chunks to send to a member. Without a reduction, all members receive the same ones.
void OneHopOp::read_ahead(std::size_t to) {
    Member &member = members_[to];
    while (member.outbox.size() + member.reading < kAhead && member.sent < chunks_sendable(to)) {
        const std::size_t index = member.sent;
        if (!reduces()) {
            for (Member &each : members_) {
                ++each.sent;
                ++each.reading;
            }
            device_->contribute(plan_.chunk(rank_, index), [this, index](const Buffer &chunk) {
                for (Member &each : members_)
                    --each.reading;
                publish_from_device(index, chunk);
            });
            continue;
        }
        ++member.sent;
        ++member.reading;
        const Span span = plan_.chunk(to, index);
        device_->contribute(span, [this, to, index, bytes = payload_bytes(span.count)](const Buffer &chunk) {
            --members_[to].reading;
            OutFrame &frame = members_[to].outbox.emplace_back();
            frame.header = own_header(FrameKind::reduce_chunk, to, index);
            frame.header.bytes = static_cast<std::uint32_t>(bytes);
            frame.keep = device_->parked(chunk, bytes);
            frame.payload = frame.keep.get();
            frame.header.checksum = checksum(frame.payload, bytes);
            frame.planes = planes(spec().type);
        });
    }
}

}  // namespace pccl::peer
