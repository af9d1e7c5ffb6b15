// The receiver's side of messages. See message_transfer.h.
#include <algorithm>
#include <cstring>
#include <new>
#include <utility>

#include "base/arguments.h"
#include "peer/transfer/message_transfer.h"

namespace pccl::peer {

using protocol::PostEnd;
using protocol::PostVerdict;
using wire::FrameHeader;
using wire::FrameKind;

void MessageTransfer::send_end(Link &link, const Inbound &queue, std::uint64_t message, PostEnd how) {
    FrameHeader header = header_of(FrameKind::post_end, queue.number, message);
    header.aux = static_cast<std::uint32_t>(how);
    ++sources_.at(link.other()).ends_sent;
    link.send_urgent(small_frame(header, {}));
}

MessageTransfer::Inbound &MessageTransfer::inbound(const Link &link, const FrameHeader &header) {
    Inbound &queue = sources_[link.other()].queues[header.queue()];
    queue.number = header.queue();
    return queue;
}

MessageTransfer::Line &MessageTransfer::line_of(const Inbound &queue) {
    return sources_.at(queue.message.from).lines.at(order_of(queue.message));
}

/// The offer takes effect when its payload has arrived.
Intake MessageTransfer::on_offer(const FrameHeader &header) {
    const bool whole = header.bytes == header.message_bytes();
    if ((header.bytes > 0 && !whole) || header.bytes > wire::kMaxInlineMessage)
        return Intake::reject("an offer with a payload of the wrong length");
    if (header.aux < wire::kMinMessageChunk || header.aux > wire::kMaxChunkBytes ||
        header.message_bytes() / header.aux >= wire::kMaxMessageChunks) {
        return Intake::reject("an offer of a message in too many chunks");
    }
    return Intake::take(whole ? Buffer(new std::byte[header.bytes]) : nullptr);
}

/// Considers the requests about matched messages in the order of their positions.
Status MessageTransfer::sort_request(Link &link, Request request) {
    // A queue can have the withdrawal of a message that has ended, and the offer and the withdrawal of its next one, in flight.
    constexpr std::uint32_t kMostInFlight = 3 * wire::kMessageQueues;
    if (request.header.hop == 0) return consider(link, std::move(request));
    Source &source = sources_[link.other()];
    source.has_sent_matched = true;
    if (const std::uint32_t position = request.header.position(); position != source.next_position) {
        if (position - source.next_position >= kMostInFlight || source.early_requests.contains(position))
            return invalid("a frame of a message with an impossible position");
        if (source.early_bytes + request.header.bytes > wire::kEagerMessageBytes) request.payload = nullptr;
        if (request.payload) source.early_bytes += request.header.bytes;
        source.early_requests.emplace(position, std::move(request));
        return {};
    }
    for (;;) {
        PCCL_TRY(consider(link, std::move(request)));
        auto next = source.early_requests.extract(++source.next_position);
        if (!next) return {};
        request = std::move(next.mapped());
        if (request.payload) source.early_bytes -= request.header.bytes;
    }
}

Status MessageTransfer::consider(Link &link, Request request) {
    if (request.header.kind == FrameKind::post_withdraw) return consider_withdrawal(link, request.header);
    return consider_offer(link, std::move(request));
}

Status MessageTransfer::consider_offer(Link &link, Request offer) {
    const FrameHeader &header = offer.header;
    Inbound &queue = inbound(link, header);
    switch (queue.state.offered(header.message())) {
    case PostVerdict::invalid: return invalid("an offer of a message before the last one ended");
    case PostVerdict::stale: return {};
    case PostVerdict::repeat: send_end(link, queue, header.message(), queue.state.last_end()); return {};
    case PostVerdict::fresh: break;
    }
    const Message message{link.other(), Tag{header.tag}, header.message(), nullptr, header.message_bytes(), header.hop == 1};
    Line &line = sources_.at(message.from).lines[order_of(message)];
    const auto &newest = line.unplaced.empty() ? line.placed : line.unplaced;
    if (!newest.empty() && newest.rbegin()->first >= message.number) return invalid("an offer of a message after a later one");
    queue.message = message;
    queue.chunk_bytes = header.aux;
    queue.stage = Inbound::Stage::behind;
    queue.payload = std::move(offer.payload);
    line.unplaced[message.number] = &queue;
    advance(message.from, order_of(message), message.matched || waiting_.posts.empty());
    queue.payload = nullptr;  // without a place, the content is sent again after a grant
    return {};
}

/// Delivers the complete messages at the front of a line, and finds places for the next ones.
void MessageTransfer::advance(PeerId from, Order order, bool is_in_turn) {
    auto &lines = sources_.at(from).lines;
    Line &line = lines.at(order);
    for (Link *const link = links_.up(from);;) {
        if (link && !line.placed.empty() && line.placed.begin()->second->stage == Inbound::Stage::complete)
            deliver(*link, *line.placed.begin()->second);
        else if (line.unplaced.empty() || !find_place(*line.unplaced.begin()->second, line, is_in_turn))
            break;
    }
    if (line.placed.empty() && line.unplaced.empty()) lines.erase(order);
}

/// False: the message stays without a place. True: it has one, or it never will.
bool MessageTransfer::find_place(Inbound &queue, Line &line, bool is_in_turn) {
    if (queue.stage == Inbound::Stage::draining || queue.stage == Inbound::Stage::refused) return false;
    Link *const link = links_.up(queue.message.from);
    const auto room =
        link ? office_.admit(queue.message, is_in_turn, queue.admission, line.in_library == 0) : PostOffice::Room::later;
    if (room == PostOffice::Room::later) {
        if (queue.stage != Inbound::Stage::waiting) waiting_.add(queue);
        return false;
    }
    if (room == PostOffice::Room::never) {
        finish(*link, queue, PostEnd::too_large);
        return true;
    }
    leave_line(queue);
    line.placed[queue.message.number] = &queue;
    if (!queue.admission.into) ++line.in_library;
    if (queue.payload) {
        queue.message.data = std::move(queue.payload);
        queue.stage = Inbound::Stage::complete;
        return true;
    }
    queue.stage = Inbound::Stage::arriving;
    if (!queue.admission.into) queue.message.data = Buffer(new (std::nothrow) std::byte[queue.message.bytes]);
    if (queue.place())
        grant(queue);
    else
        refuse(*link, queue);
    return true;
}

/// There is no memory for the message. A matched one blocks its line until its sender has withdrawn it and all later ones.
void MessageTransfer::refuse(Link &link, Inbound &queue) {
    if (!queue.message.matched) return finish(link, queue, PostEnd::no_memory);
    leave_line(queue);
    release_place(queue);
    line_of(queue).unplaced[queue.message.number] = &queue;
    queue.stage = Inbound::Stage::refused;
    send_end(link, queue, queue.message.number, PostEnd::no_memory);
}

/// Takes a message out of its line, and out of the offers that wait. It keeps its admission.
void MessageTransfer::leave_line(Inbound &queue) {
    Line &line = line_of(queue);
    if (queue.stage == Inbound::Stage::waiting) waiting_.remove(queue);
    if (line.placed.erase(queue.message.number) > 0 && !queue.admission.into) --line.in_library;
    line.unplaced.erase(queue.message.number);
    queue.stage = Inbound::Stage::idle;
}

void MessageTransfer::WaitingOffers::add(Inbound &queue) {
    queue.stage = Inbound::Stage::waiting;
    queue.turn = ++last_turn;
    if (!queue.message.matched) {
        posts[queue.turn] = &queue;
        return;
    }
    sends_by_size[{queue.message.bytes, queue.turn}] = &queue;
    sends_by_tag[{queue.message.tag, queue.turn}] = &queue;
    has_sends = true;
}

void MessageTransfer::WaitingOffers::remove(const Inbound &queue) {
    posts.erase(queue.turn);
    sends_by_size.erase({queue.message.bytes, queue.turn});
    sends_by_tag.erase({queue.message.tag, queue.turn});
    has_sends = !sends_by_size.empty();
}

void MessageTransfer::grant(Inbound &queue) {
    const std::size_t bytes = queue.message.bytes;
    queue.missing = bytes / queue.chunk_bytes + (bytes % queue.chunk_bytes != 0 ? 1 : 0);
    queue.chunks.assign(queue.missing, Inbound::Chunk::absent);
    queue.state.granted();
    if (queue.missing == 0) {
        queue.stage = Inbound::Stage::complete;  // an empty message has no chunks
        return;
    }
    links_.up(queue.message.from)
        ->send_urgent(small_frame(header_of(FrameKind::post_grant, queue.number, queue.message.number), {}));
}

/// False: the offer still waits.
bool MessageTransfer::try_to_grant(Inbound &queue, bool is_in_turn) {
    advance(queue.message.from, order_of(queue.message), is_in_turn);
    return queue.stage != Inbound::Stage::waiting;
}

/// Each peer has at most one.
void MessageTransfer::grant_posts() {
    bool is_in_turn = true;
    for (auto next = waiting_.posts.begin(); next != waiting_.posts.end();)
        is_in_turn = try_to_grant(*(next++)->second, is_in_turn) && is_in_turn;
}

/// Thousands of offers can wait. If the smallest does not fit, none does.
void MessageTransfer::room_made() {
    grant_posts();
    while (!waiting_.sends_by_size.empty() && try_to_grant(*waiting_.sends_by_size.begin()->second, true)) {
    }
}

void MessageTransfer::receive_waits(Tag tag) {
    for (auto next = waiting_.sends_by_tag.lower_bound({tag, 0});
         next != waiting_.sends_by_tag.end() && next->first.first == tag;)
        try_to_grant(*(next++)->second, true);
}

void MessageTransfer::grant_waiting() {
    grant_posts();
    for (auto next = waiting_.sends_by_size.begin(); next != waiting_.sends_by_size.end();)
        try_to_grant(*(next++)->second, true);
}

Intake MessageTransfer::on_chunk(Link &link, const FrameHeader &header) {
    Inbound &queue = inbound(link, header);
    switch (queue.state.part(header.message())) {
    case PostVerdict::fresh: break;
    case PostVerdict::invalid: return Intake::reject("a message chunk without a grant");
    default: return {};
    }
    if (header.chunk() >= queue.chunks.size()) return Intake::reject("a message chunk that does not exist");
    const std::size_t begin = header.chunk() * queue.chunk_bytes;
    if (header.bytes != std::min(queue.chunk_bytes, queue.message.bytes - begin))
        return Intake::reject("a message chunk of the wrong length");
    if (std::exchange(queue.chunks[header.chunk()], Inbound::Chunk::begun) != Inbound::Chunk::absent)
        return Intake::reject("a message chunk that arrived before");
    if (queue.stage == Inbound::Stage::draining) {
        if (--queue.missing > 0) return {};
        end_draining(queue);
        advance(link.other(), order_of(queue.message));
        return {};
    }
    return {Intake::Action::take, queue.place() + begin, queue.message.data, queue.admission.into ? &queue : nullptr, ""};
}

/// A payload whose message was given up meanwhile is ignored.
bool MessageTransfer::receive(Link &link, const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    if (header.kind == FrameKind::post_offer) {
        const bool whole = header.bytes == header.message_bytes();
        const Buffer content = !whole ? nullptr : keep && keep.get() == payload ? keep : Buffer(new std::byte[header.bytes]);
        if (whole && content != keep) std::copy_n(payload, header.bytes, content.get());
        if (const Status sorted = sort_request(link, {header, content}); !sorted) link.give_up(sorted.what());
        return true;
    }
    Inbound &queue = inbound(link, header);
    if (queue.stage != Inbound::Stage::arriving || queue.state.current() != header.message()) return true;
    if (queue.chunks[header.chunk()] != Inbound::Chunk::begun) return true;  // it began before the last grant
    queue.chunks[header.chunk()] = Inbound::Chunk::complete;
    std::byte *const place = queue.place() + header.chunk() * queue.chunk_bytes;
    if (payload != place) std::memcpy(place, payload, header.bytes);  // the link has used memory of its own
    if (--queue.missing > 0) return true;
    queue.stage = Inbound::Stage::complete;
    advance(link.other(), order_of(queue.message));
    return true;
}

void MessageTransfer::damaged(Link &link, const FrameHeader &header) {
    Inbound &queue = inbound(link, header);
    if (!queue.state.open() || queue.state.current() != header.message() || header.chunk() >= queue.chunks.size()) return;
    if (queue.chunks[header.chunk()] != Inbound::Chunk::begun) return;
    queue.chunks[header.chunk()] = Inbound::Chunk::absent;
    if (queue.stage == Inbound::Stage::draining) ++queue.missing;
}

void MessageTransfer::unwritable(Link &link, const FrameHeader &header) {
    Inbound &queue = inbound(link, header);
    if (queue.stage != Inbound::Stage::arriving || queue.state.current() != header.message()) return;
    take_buffer_back(queue, Error{pcclInvalidUsage,
                                  "the buffer of a receive was freed while its message arrived. Do not free it until the "
                                  "receive has returned a final code"});
}

/// A matched message is the newest of its line, because its sender has withdrawn the later ones before.
Status MessageTransfer::consider_withdrawal(Link &link, const FrameHeader &header) {
    Inbound &queue = inbound(link, header);
    switch (queue.state.withdrawn(header.message())) {
    case PostVerdict::invalid: return invalid("a withdrawal of a message that was not offered");
    case PostVerdict::stale: return {};
    case PostVerdict::repeat: send_end(link, queue, header.message(), queue.state.last_end()); return {};
    case PostVerdict::fresh: break;
    }
    send_end(link, queue, header.message(), queue.state.last_end());
    if (queue.stage == Inbound::Stage::idle) return {};  // its offer has not been considered
    const Order order = order_of(queue.message);
    forget_message(queue);
    advance(link.other(), order);
    room_made();
    return {};
}

/// Nothing writes to the buffer of a receive after this.
void MessageTransfer::release_place(Inbound &queue, const Status &failure) {
    if (Link *link = links_.up(queue.message.from); link && queue.admission.into) link->detach(&queue);
    office_.release(queue.message, std::exchange(queue.admission, {}), failure);
}

/// The next receive is due to the oldest message without a buffer, so no later message may keep a receive or its room.
void MessageTransfer::drain_later_ones(const Inbound &queue) {
    Line &line = line_of(queue);
    if (!line.unplaced.empty() && line.unplaced.begin()->second->stage == Inbound::Stage::waiting) {
        waiting_.remove(*line.unplaced.begin()->second);
        line.unplaced.begin()->second->stage = Inbound::Stage::behind;
    }
    while (line.placed.rbegin()->second != &queue)
        drain(*line.placed.rbegin()->second, {});
}

/// The receive of this message has ended, so the message needs another place.
void MessageTransfer::take_buffer_back(Inbound &queue, const Status &failure) {
    drain_later_ones(queue);
    drain(queue, failure);
    advance(queue.message.from, order_of(queue.message));
}

/// The sender cannot be stopped in the middle of a message, so the next place gets all of it again.
void MessageTransfer::drain(Inbound &queue, const Status &failure) {
    leave_line(queue);
    release_place(queue, failure);
    queue.message.data = nullptr;
    line_of(queue).unplaced[queue.message.number] = &queue;
    queue.stage = Inbound::Stage::draining;
    queue.missing = static_cast<std::size_t>(std::ranges::count(queue.chunks, Inbound::Chunk::absent));
    if (queue.missing == 0) end_draining(queue);
}

void MessageTransfer::end_draining(Inbound &queue) {
    queue.state.dropped();
    queue.chunks.clear();
    queue.stage = Inbound::Stage::behind;
}

void MessageTransfer::drain_recalled() {
    for (auto &[from, source] : sources_) {
        for (auto &[number, queue] : source.queues) {
            if (queue.admission.into && office_.is_recalled(*queue.admission.receive)) take_buffer_back(queue, {});
        }
    }
}

void MessageTransfer::sender_unlinked(PeerId from) {
    const auto found = sources_.find(from);
    if (found == sources_.end()) return;
    Source &source = found->second;
    for (auto &[number, queue] : source.queues) {
        queue.state.link_down();
        forget_message(queue);
    }
    source.lines.clear();
    source.next_position = 0;
    source.early_requests.clear();
    source.early_bytes = 0;
    source.ends_sent = 0;
    source.has_sent_matched = false;
}

void MessageTransfer::finish(Link &link, Inbound &queue, PostEnd how) {
    queue.state.end(how);
    forget_message(queue);
    send_end(link, queue, queue.state.current(), how);
}

/// Discards the chunks that have arrived, and releases the place.
void MessageTransfer::forget_message(Inbound &queue) {
    const bool has_place = queue.stage == Inbound::Stage::arriving || queue.stage == Inbound::Stage::complete;
    if (queue.stage != Inbound::Stage::idle) leave_line(queue);
    if (has_place) release_place(queue);
    queue.message = {};
    queue.chunks.clear();
}

/// The end leaves before the program gets the message, because the program may end its process at once.
void MessageTransfer::deliver(Link &link, Inbound &queue) {
    leave_line(queue);
    if (queue.admission.into) link.detach(&queue);
    Message message = std::move(queue.message);
    const PostOffice::Admission admission = std::exchange(queue.admission, {});
    finish(link, queue, PostEnd::delivered);
    office_.deliver(std::move(message), admission);
}

}  // namespace pccl::peer
