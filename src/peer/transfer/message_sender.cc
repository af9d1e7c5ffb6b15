// How the sender queues, offers and sends messages. See message_transfer.h.
#include <algorithm>
#include <utility>

#include "kernel/hash.h"
#include "peer/transfer/message_transfer.h"
#include "system/careful_copy.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

using protocol::PostSender;
using protocol::PostVerdict;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

constexpr std::size_t kChunkBytes = std::size_t{256} << 10;
/// Small, so that all lanes of a link finish at about the same time.
constexpr std::size_t kLongPathChunkBytes = std::size_t{64} << 10;
/// A tag offers no further message while this many of its bytes are in flight. A short path needs little, and a large message
/// that is offered late is more likely to find its receive, which saves a copy.
constexpr std::uint64_t kWindowBytes = std::uint64_t{1} << 20;
constexpr std::uint64_t kLongPathWindowBytes = std::uint64_t{64} << 20;

constexpr Duration kRequestInterval = std::chrono::seconds(1);

/// The element size that compression assumes. Models are sent as float32; other data compresses less with it.
std::uint8_t planes_of(const Post &post) { return post.bytes % 4 == 0 ? 4 : 1; }

}  // namespace

void MessageTransfer::post(const PostPtr &post) {
    const PeerId to = post->to;
    if (!members_.contains(to)) {
        return office_.complete(*post, pcclRankConnectionLost,
                                "cannot send a message: " + (members_.empty() ? "this peer" : to_string(to)) +
                                    " has left the run");
    }
    Destination &destination = destinations_[to];
    if (const auto closed = destination.closed_tags.find(post->tag); post->matched && closed != destination.closed_tags.end())
        return fail_behind_closure(*post, closed->second);
    enqueue(post);
    if (!links_.up(to)) links_.need(to);
}

/// Gives a message its number, and puts it behind the others of its order.
void MessageTransfer::enqueue(const PostPtr &post) {
    const PeerId to = post->to;
    Destination &destination = destinations_.at(to);
    post->number = ++destination.last_message;
    if (post->deadline) deadlines_[{*post->deadline, to, post->number}] = post;
    Window &window = destination.windows[order_of(*post)];
    if (window.withdrawn_from != 0) {
        window.set_aside[post->number] = post;
        return;
    }
    Outbound &queue = queue_for(*post, destination, window);
    queue.posts[post->number] = post;
    queue.state.add(post->number);
    window.open[post->number] = &queue;
    destination.used = true;
    fill_window(to, order_of(*post));
}

MessageTransfer::Outbound &MessageTransfer::add_queue(PeerId to, Destination &destination) {
    Outbound &queue = destination.queues.emplace_back();
    queue.to = to;
    queue.number = static_cast<std::uint32_t>(destination.queues.size() - 1);
    if (links_.up(to)) queue.state.link_up();
    return queue;
}

/// Windows get half of the queues at most, so that the other half remains for the first messages of tags. Tags share queues only
/// if all are in use.
MessageTransfer::Outbound &MessageTransfer::queue_for(const Post &post, Destination &destination, Window &window) {
    if (destination.queues.empty()) add_queue(post.to, destination);
    if (!post.matched) return destination.queues.front();
    const bool are_scarce = destination.queues.size() - destination.idle.size() >= wire::kMessageQueues / 2;
    if (!window.open.empty() && (are_scarce || window.open.size() >= wire::kMessageWindow)) {
        auto followed = window.open.upper_bound(window.last_followed);
        if (followed == window.open.end()) followed = window.open.begin();
        window.last_followed = followed->first;
        return *followed->second;
    }
    if (!destination.idle.empty()) return destination.queues[destination.idle.extract(destination.idle.begin()).value()];
    if (destination.queues.size() < wire::kMessageQueues) return add_queue(post.to, destination);
    return destination.queues[1 + post.tag.value % (wire::kMessageQueues - 1)];
}

MessageTransfer::Outbound *MessageTransfer::find_queue(PeerId to, std::uint32_t number) {
    const auto found = destinations_.find(to);
    return found == destinations_.end() || number >= found->second.queues.size() ? nullptr : &found->second.queues[number];
}

/// Does nothing unless the oldest message of the queue was given up, and its receiver has not been told on the present link.
void MessageTransfer::send_withdrawal(Outbound &queue) {
    Link *const link = links_.up(queue.to);
    if (!link || !queue.state.is_head_withdrawn() || queue.state.next() != PostSender::Action::withdraw) return;
    stop_sending(queue);
    FrameHeader header = header_of(FrameKind::post_withdraw, queue.number, queue.state.head());
    header.hop = queue.oldest()->matched;
    if (queue.oldest()->matched) header.seq = destinations_.at(queue.to).next_position++;
    link->send_urgent(small_frame(header, {}));
}

/// Sends the frame that the oldest message of the queue needs, if its turn has come.
void MessageTransfer::send_next(Outbound &queue) {
    if (queue.posts.empty()) return;
    send_withdrawal(queue);
    fill_window(queue.to, order_of(*queue.oldest()));
}

/// Offers further messages, strictly in their order.
void MessageTransfer::fill_window(PeerId to, const Order &order) {
    Link *link = links_.up(to);
    Destination &destination = destinations_.at(to);
    const auto found = destination.windows.find(order);
    if (!link || found == destination.windows.end()) return;
    Window &window = found->second;
    const std::uint64_t most_bytes = link->round_trip() < kLongPath ? kWindowBytes : kLongPathWindowBytes;
    const std::uint64_t before = window.last_offered;
    for (auto next = window.open.upper_bound(before); next != window.open.end() && window.offered_bytes < most_bytes; ++next) {
        Outbound &queue = *next->second;
        if (queue.state.head() != next->first) break;
        if (!queue.state.is_head_withdrawn()) {
            if (queue.state.next() != PostSender::Action::offer) break;
            offer(*link, destination, queue);
        }
        window.last_offered = next->first;
        window.offered_bytes += queue.oldest()->bytes;
    }
    if (window.last_offered != before) link->kick();
}

void MessageTransfer::offer(Link &link, Destination &destination, Outbound &queue) {
    const Post &post = *queue.oldest();
    const std::size_t least = link.round_trip() < kLongPath ? kChunkBytes : kLongPathChunkBytes;
    queue.next_chunk = 0;
    queue.chunk_bytes =
        std::min<std::size_t>(wire::kMaxChunkBytes, std::max<std::size_t>(least, post.bytes / wire::kMaxMessageChunks + 1));
    FrameHeader header = header_of(FrameKind::post_offer, queue.number, post.number);
    header.tag = post.tag.value;
    header.offset = post.bytes;
    header.hop = post.matched;
    header.aux = static_cast<std::uint32_t>(queue.chunk_bytes);
    if (post.matched) header.seq = destination.next_position++;
    const std::size_t counted = post.matched ? post.bytes : 0;
    if (post.bytes > wire::kMaxInlineMessage || destination.eager_bytes + counted > wire::kEagerMessageBytes)
        return link.queue_urgent(small_frame(header, {}));
    queue.eager_bytes = counted;
    destination.eager_bytes += counted;
    queue.state.handed_over();
    link.queue_urgent(small_frame(header, wire::Bytes(post.data, post.data + post.bytes)));
}

bool MessageTransfer::Window::produce(Link &, OutFrame &frame) {
    if (sending.empty()) return false;
    if (sending.begin()->second->next_frame(frame)) sending.erase(sending.begin());
    return true;
}

bool MessageTransfer::Outbound::next_frame(OutFrame &frame) {
    const Post &post = *oldest();
    const std::size_t begin = next_chunk * chunk_bytes;
    frame.header = header_of(FrameKind::post_chunk, number, post.number);
    frame.header.tag = post.tag.value;
    frame.header.aux = next_chunk++;
    frame.header.bytes = static_cast<std::uint32_t>(std::min(chunk_bytes, post.bytes - begin));
    frame.payload = post.data + begin;
    frame.header.checksum = kernel::checksum(frame.payload, frame.header.bytes);
    frame.keep.reset();
    frame.packed.reset();
    frame.owner = &post;
    frame.planes = planes_of(post);
    const bool is_last = begin + frame.header.bytes == post.bytes;
    if (is_last) state.handed_over();
    return is_last;
}

void MessageTransfer::send_again(Link &link, const FrameHeader &sent) {
    Outbound *const queue = find_queue(link.other(), sent.queue());
    if (!queue || queue->posts.empty() || queue->oldest()->number != sent.message()) return;  // the message has ended
    const Post &post = *queue->oldest();
    if (queue->state.is_head_withdrawn()) return;
    const std::size_t begin = sent.chunk() * queue->chunk_bytes;
    if (sent.chunk() >= queue->next_chunk || sent.bytes != std::min(queue->chunk_bytes, post.bytes - begin))
        return link.give_up("it requests a message chunk again that was not sent to it");
    const Buffer copy(new std::byte[sent.bytes]);
    const bool is_readable = copy_carefully(copy.get(), post.data + begin, sent.bytes);
    if (is_readable && kernel::checksum(copy.get(), sent.bytes) == sent.checksum) return link.send_again(sent, copy);
    give_up(PostPtr(queue->oldest()),
            {pcclInvalidUsage, "the message to " + to_string(post.to) + " was " + (is_readable ? "modified" : "freed") +
                                   " while it was sent. Do not change its memory until the call has returned"});
}

/// The memory of the oldest message is not read after this.
void MessageTransfer::stop_sending(Outbound &queue) {
    const Post &post = *queue.oldest();
    Window &window = destinations_.at(queue.to).windows.at(order_of(post));
    window.sending.erase(post.number);
    if (Link *link = links_.up(queue.to)) {
        if (window.sending.empty()) link->remove_producer(&window);
        link->detach(&post);
    }
}

Intake MessageTransfer::on_grant(PeerId from, const FrameHeader &header) {
    Outbound *const queue = find_queue(from, header.queue());
    const PostVerdict heard = queue ? queue->state.granted(header.message()) : PostVerdict::invalid;
    if (heard == PostVerdict::invalid) return Intake::reject("a grant for a message that was not offered");
    if (heard != PostVerdict::fresh) return {};
    const Post &post = *queue->oldest();
    queue->next_chunk = 0;
    if (Link *link = links_.up(from); link && post.bytes > 0) {
        Window &window = destinations_.at(from).windows.at(order_of(post));
        window.sending[post.number] = queue;
        link->add_producer(&window);
        link->wake(&window);
        link->kick();
    }
    return {};
}

/// Tells the master at intervals which links the messages use, so that it keeps them or makes them again.
void MessageTransfer::request_links(Time now) {
    if (now < next_request_) return;
    next_request_ = now + kRequestInterval;
    for (auto &[to, destination] : destinations_) {
        if (std::exchange(destination.used, false) || !destination.windows.empty()) links_.need(to);
    }
}

}  // namespace pccl::peer
