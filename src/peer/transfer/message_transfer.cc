// See message_transfer.h.
#include "peer/transfer/message_transfer.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::FrameKind;

MessageTransfer::~MessageTransfer() { end(pcclRankConnectionLost, "this peer left the run"); }

FrameHeader MessageTransfer::header_of(FrameKind kind, std::uint32_t queue, std::uint64_t message) {
    FrameHeader header;
    header.kind = kind;
    header.index = queue;
    header.epoch = message;
    return header;
}

std::vector<FrameKind> MessageTransfer::kinds() const {
    return {FrameKind::post_offer, FrameKind::post_grant, FrameKind::post_chunk, FrameKind::post_end, FrameKind::post_withdraw};
}

Intake MessageTransfer::prepare_receive(Link &link, const FrameHeader &header) {
    if (header.kind != FrameKind::post_offer && header.kind != FrameKind::post_chunk && header.bytes != 0) {
        return Intake::reject("a control frame of a message with a payload");
    }
    if (header.queue() >= wire::kMessageQueues) return Intake::reject("a message in a queue that does not exist");
    switch (header.kind) {
    case FrameKind::post_offer: return on_offer(header);
    case FrameKind::post_chunk: return on_chunk(link, header);
    case FrameKind::post_withdraw: return on_withdrawal(link, header);
    case FrameKind::post_grant: return on_grant(link.other(), header);
    default: return on_end(link.other(), header);
    }
}

void MessageTransfer::link_up(Link &link) {
    const auto found = destinations_.find(link.other());
    if (found == destinations_.end()) return;
    for (Outbound &queue : found->second.queues)
        queue.state.link_up();
    for (Outbound &queue : found->second.queues)
        send_next(queue);
}

void MessageTransfer::link_down(PeerId other) {
    receiver_unlinked(other);
    sender_unlinked(other);
    grant_waiting();
}

void MessageTransfer::peer_gone(PeerId other) {
    link_down(other);
    members_.erase(other);
    office_.set_members({members_.begin(), members_.end()});
    receiver_gone(other);
    sources_.erase(other);
}

void MessageTransfer::set_members(const std::vector<PeerId> &members) {
    members_ = {members.begin(), members.end()};
    office_.open();
    office_.set_members(members);
    std::vector<PeerId> gone;
    for (const auto &[to, destination] : destinations_) {
        if (!members_.contains(to)) gone.push_back(to);
    }
    for (const PeerId to : gone)
        receiver_gone(to);
    // A newcomer may learn of its admission, and send messages, before this peer learns of it.
    for (auto next = sources_.begin(); next != sources_.end();) {
        const PeerId from = (next++)->first;
        if (members_.contains(from) || links_.up(from)) continue;
        sender_unlinked(from);
        sources_.erase(from);
    }
    grant_waiting();  // other members may have learned of this peer's admission earlier
}

void MessageTransfer::end(pcclResult_t code, const std::string &why) {
    members_.clear();
    while (!destinations_.empty()) {
        const PeerId to = destinations_.begin()->first;
        complete_all(to, code == pcclSuccess ? pcclRankConnectionLost : code, why);
    }
    for (const auto &[from, source] : sources_)
        sender_unlinked(from);
    sources_.clear();
    office_.end(code, why);
}

void MessageTransfer::tick(Time now) {
    watch_deadlines(now);
    drain_recalled();
    grant_waiting();
}

}  // namespace pccl::peer
