// See message_transfer.h.
#include "peer/transfer/message_transfer.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// A peer that leaves waits this long for a sender that does not answer.
constexpr Duration kLongestFarewell = std::chrono::seconds(3);

}  // namespace

MessageTransfer::~MessageTransfer() { end(pcclRankConnectionLost, "this peer left the run"); }

FrameHeader MessageTransfer::header_of(FrameKind kind, std::uint32_t queue, std::uint64_t message) {
    FrameHeader header;
    header.kind = kind;
    header.index = queue;
    header.epoch = message;
    return header;
}

std::vector<FrameKind> MessageTransfer::kinds() const {
    return {FrameKind::post_offer, FrameKind::post_grant,    FrameKind::post_chunk,
            FrameKind::post_end,   FrameKind::post_withdraw, FrameKind::post_farewell};
}

Intake MessageTransfer::prepare_receive(Link &link, const FrameHeader &header) {
    if (header.kind != FrameKind::post_offer && header.kind != FrameKind::post_chunk && header.bytes != 0) {
        return Intake::reject("a control frame of a message with a payload");
    }
    if (header.hop > 1) return Intake::reject("a frame of a message of an unknown kind");
    if (header.queue() >= wire::kMessageQueues) return Intake::reject("a message in a queue that does not exist");
    switch (header.kind) {
    case FrameKind::post_offer: return on_offer(header);
    case FrameKind::post_chunk: return on_chunk(link, header);
    case FrameKind::post_withdraw: {
        const Status sorted = sort_request(link, {header, nullptr});
        if (!sorted) link.give_up(sorted.what());
        return {};
    }
    case FrameKind::post_farewell: return on_farewell(link, header);
    case FrameKind::post_grant: return on_grant(link.other(), header);
    default: return on_end(link, header);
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
    farewell_.settle(other);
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
        complete_all(to, {code == pcclSuccess ? pcclRankConnectionLost : code, why});
    }
    for (const auto &[from, source] : sources_)
        sender_unlinked(from);
    sources_.clear();
    office_.end(code, why);
    farewell_.end();
}

/// Its cost does not grow with the messages that wait.
void MessageTransfer::tick(Time now) {
    give_up_overdue(now);
    request_links(now);
    if (office_.has_recalled()) drain_recalled();
    for (const Tag tag : office_.take_awaited_tags())
        receive_waits(tag);
    room_made();
    farewell_.tick(now);
}

// ------------------------------------------------------------------------------------------------------------------ farewell --

/// The master's news of this peer's departure can overtake the ends of its last messages, and so can a frame on another lane. So
/// the farewell counts the ends.
bool MessageTransfer::bid_farewell(Time now, std::function<void()> then) {
    std::set<PeerId> senders;
    for (const auto &[from, source] : sources_) {
        Link *const link = links_.up(from);
        if (!link || !source.has_sent_matched) continue;
        FrameHeader header = header_of(FrameKind::post_farewell, 0, 0);
        header.offset = source.ends_sent;
        link->send_urgent(small_frame(header, {}));
        senders.insert(from);
    }
    if (senders.empty()) return false;
    farewell_.begin(std::move(senders), now + kLongestFarewell, std::move(then));
    return true;
}

Intake MessageTransfer::on_farewell(Link &link, const FrameHeader &header) {
    if (header.aux > 1) return Intake::reject("a farewell of an unknown kind");
    if (header.aux == 1) {
        farewell_.settle(link.other());
        return {};
    }
    destinations_[link.other()].farewell_after = header.ends_sent();
    answer_farewell(link);
    return {};
}

/// Answers if the peer has bid farewell, and no end that it has sent can still complete a message.
void MessageTransfer::answer_farewell(Link &link) {
    Destination &destination = destinations_.at(link.other());
    if (!destination.farewell_after) return;
    if (destination.ends_received < *destination.farewell_after && !destination.windows.empty()) return;
    destination.farewell_after.reset();
    FrameHeader header = header_of(FrameKind::post_farewell, 0, 0);
    header.aux = 1;
    link.send_urgent(small_frame(header, {}));
}

}  // namespace pccl::peer
