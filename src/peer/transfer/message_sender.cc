// The sender's side of messages. See message_transfer.h.
#include <algorithm>
#include <utility>

#include "kernel/hash.h"
#include "peer/transfer/message_transfer.h"
#include "system/careful_copy.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

using protocol::PostEnd;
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
    Window &window = destination.windows[order_of(*post)];
    Outbound &queue = queue_for(*post, destination, window);
    queue.posts.push_back(post);
    destination.used = true;
    if (!links_.up(to)) links_.need(to);
    post->number = queue.state.add(++destination.last_message);
    window.open[post->number] = &queue;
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

/// Sends the frame that the oldest message of the queue needs, if its turn has come.
void MessageTransfer::send_next(Outbound &queue) {
    Link *link = links_.up(queue.to);
    if (!link || queue.posts.empty()) return;
    if (queue.state.is_head_withdrawn() && queue.state.next() == PostSender::Action::withdraw) {
        stop_sending(queue);
        link->send_urgent(small_frame(header_of(FrameKind::post_withdraw, queue.number, queue.state.head()), {}));
    }
    fill_window(queue.to, order_of(*queue.posts.front()));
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
        window.offered_bytes += queue.posts.front()->bytes;
    }
    if (window.last_offered != before) link->kick();
}

void MessageTransfer::offer(Link &link, Destination &destination, Outbound &queue) {
    const Post &post = *queue.posts.front();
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
    const Post &post = *posts.front();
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
    if (!queue || queue->posts.empty() || queue->posts.front()->number != sent.message()) return;  // the message has ended
    const Post &post = *queue->posts.front();
    if (!post.spoiled.empty()) return;
    const std::size_t begin = sent.chunk() * queue->chunk_bytes;
    if (sent.chunk() >= queue->next_chunk || sent.bytes != std::min(queue->chunk_bytes, post.bytes - begin))
        return link.give_up("it requests a message chunk again that was not sent to it");
    const Buffer copy(new std::byte[sent.bytes]);
    if (!copy_carefully(copy.get(), post.data + begin, sent.bytes)) return withdraw_spoiled(*queue, "freed");
    if (kernel::checksum(copy.get(), sent.bytes) != sent.checksum) return withdraw_spoiled(*queue, "modified");
    link.send_again(sent, copy);
}

void MessageTransfer::withdraw_spoiled(Outbound &queue, const char *what) {
    Post &post = *queue.posts.front();
    post.spoiled = "the message to " + to_string(queue.to) + " was " + what +
                   " while it was sent. Do not change its memory until the call has returned";
    if (queue.state.withdraw(post.number)) return complete_and_continue(queue, post.number, pcclInvalidUsage, post.spoiled);
    send_next(queue);
}

/// The memory of the oldest message is not read after this.
void MessageTransfer::stop_sending(Outbound &queue) {
    const Post &post = *queue.posts.front();
    Window &window = destinations_.at(queue.to).windows.at(order_of(post));
    window.sending.erase(post.number);
    if (Link *link = links_.up(queue.to)) {
        if (window.sending.empty()) link->remove_producer(&window);
        link->detach(&post);
    }
}

void MessageTransfer::complete(Outbound &queue, std::uint64_t number, pcclResult_t code, const std::string &why) {
    const auto found = std::ranges::find(queue.posts, number, [](const PostPtr &post) { return post->number; });
    if (found == queue.posts.end()) return;
    Destination &destination = destinations_.at(queue.to);
    if (found == queue.posts.begin()) {
        stop_sending(queue);
        destination.eager_bytes -= std::exchange(queue.eager_bytes, 0);
    }
    const PostPtr post = std::move(*found);
    queue.posts.erase(found);
    if (post->matched && queue.posts.empty()) destination.idle.insert(queue.number);
    Window &window = destination.windows.at(order_of(*post));
    window.open.erase(number);
    if (number <= window.last_offered) window.offered_bytes -= post->bytes;
    if (window.open.empty()) destination.windows.erase(order_of(*post));
    if (post->spoiled.empty())
        office_.complete(*post, code, why);
    else
        office_.complete(*post, pcclInvalidUsage, post->spoiled);
}

/// Completes a message, and offers the messages that have waited for its queue or for its room in the window.
void MessageTransfer::complete_and_continue(Outbound &queue, std::uint64_t number, pcclResult_t code, const std::string &why) {
    const Order order = order_of(**std::ranges::find(queue.posts, number, [](const PostPtr &post) { return post->number; }));
    complete(queue, number, code, why);
    send_next(queue);
    fill_window(queue.to, order);
}

void MessageTransfer::complete_all(PeerId to, pcclResult_t code, const std::string &why) {
    const auto found = destinations_.find(to);
    if (found == destinations_.end()) return;
    for (Outbound &queue : found->second.queues) {
        while (!queue.posts.empty())
            complete(queue, queue.posts.front()->number, code, why);
    }
    destinations_.erase(found);
}

/// A message that the peer may have received counts as delivered, because the peer may have acted on it. The peer cannot have a
/// message while an earlier one of its order is incomplete, unless that one was withdrawn.
void MessageTransfer::receiver_gone(PeerId to) {
    const auto found = destinations_.find(to);
    if (found == destinations_.end()) return;
    std::vector<Outbound *> delivered;
    for (const auto &[order, window] : found->second.windows) {
        for (const auto &[number, queue] : window.open) {
            if (queue->state.head() != number) break;
            queue->posts.front()->is_doubtful = number != window.open.begin()->first;
            if (queue->state.may_be_delivered())
                delivered.push_back(queue);
            else if (!queue->state.is_head_withdrawn())
                break;
        }
    }
    for (Outbound *const queue : delivered)
        complete(*queue, queue->state.head(), pcclSuccess, "");
    complete_all(to, pcclRankConnectionLost, to_string(to) + " has left the run");
}

Intake MessageTransfer::on_grant(PeerId from, const FrameHeader &header) {
    Outbound *const queue = find_queue(from, header.queue());
    const PostVerdict heard = queue ? queue->state.granted(header.message()) : PostVerdict::invalid;
    if (heard == PostVerdict::invalid) return Intake::reject("a grant for a message that was not offered");
    if (heard != PostVerdict::fresh) return {};
    const Post &post = *queue->posts.front();
    queue->next_chunk = 0;
    if (Link *link = links_.up(from); link && post.bytes > 0) {
        Window &window = destinations_.at(from).windows.at(order_of(post));
        window.sending[post.number] = queue;
        link->add_producer(&window);
        link->kick();
    }
    return {};
}

Intake MessageTransfer::on_end(PeerId from, const FrameHeader &header) {
    Outbound *const queue = find_queue(from, header.queue());
    if (header.aux >= protocol::kPostEnds || !queue) return Intake::reject("an end of a message that does not exist");
    const auto how = static_cast<PostEnd>(header.aux);
    const PostVerdict heard = queue->state.ended(header.message(), how);
    if (heard == PostVerdict::invalid) return Intake::reject("an end that is impossible for its message");
    if (heard != PostVerdict::fresh) return {};
    const std::string to = to_string(from);
    switch (how) {
    case PostEnd::delivered: complete_and_continue(*queue, header.message(), pcclSuccess, ""); break;
    case PostEnd::withdrawn:
        complete_and_continue(
            *queue, header.message(), pcclRankConnectionFailed,
            to + " did not accept the message in time: it does not wait for it and its mailbox is full, or the path to it "
                 "is slow");
        break;
    case PostEnd::too_large:
        complete_and_continue(*queue, header.message(), pcclInvalidArgument,
                              "the message is larger than the mailbox of " + to + " (pcclSetMailbox)");
        break;
    case PostEnd::no_memory:
        complete_and_continue(*queue, header.message(), pcclRankConnectionFailed, to + " is out of memory for the message");
        break;
    }
    return {};
}

void MessageTransfer::receiver_unlinked(PeerId to) {
    const auto found = destinations_.find(to);
    if (found == destinations_.end()) return;
    Destination &destination = found->second;
    destination.next_position = 0;
    destination.eager_bytes = 0;
    for (auto &[order, window] : destination.windows) {
        window.sending.clear();
        window.last_offered = 0;
        window.offered_bytes = 0;
    }
    for (Outbound &queue : destination.queues) {
        queue.eager_bytes = 0;
        if (const auto over = queue.state.link_down())
            complete(queue, *over, pcclRankConnectionFailed,
                     "the message was not delivered to " + to_string(to) + " in time: the connection to it broke");
    }
}

/// Withdraws the messages whose time has passed, and requests the links that are in use.
void MessageTransfer::watch_deadlines(Time now) {
    const bool requests = now >= next_request_;
    if (requests) next_request_ = now + kRequestInterval;
    for (auto &[to, destination] : destinations_) {
        for (Outbound &queue : destination.queues) {
            if (queue.posts.empty()) continue;
            destination.used = true;
            const auto posts = queue.posts;
            for (const PostPtr &post : posts) {
                if (!post->deadline || now < *post->deadline) continue;
                post->deadline.reset();
                if (queue.state.withdraw(post->number))
                    complete(queue, post->number, pcclRankConnectionFailed,
                             to_string(to) + " was not reachable in time, or accepted earlier messages too slowly");
            }
        }
        // A second pass, so that no overdue message is offered.
        for (Outbound &queue : destination.queues)
            send_next(queue);
        if (requests && std::exchange(destination.used, false)) links_.need(to);
    }
}

}  // namespace pccl::peer
