// How the messages of a sender end: delivered, given up, or with their receiver. See message_transfer.h.
#include <iterator>
#include <utility>

#include "peer/transfer/message_transfer.h"

namespace pccl::peer {

using protocol::PostEnd;
using protocol::PostVerdict;

void MessageTransfer::complete(Post &post, const Status &outcome) {
    office_.complete(post, outcome.code(), outcome ? "" : outcome.what());
    if (post.deadline) deadlines_.erase({*post.deadline, post.to, post.number});
}

void MessageTransfer::complete_all(PeerId to, const Error &why) {
    const auto found = destinations_.find(to);
    if (found == destinations_.end()) return;
    for (Outbound &queue : found->second.queues) {
        if (!queue.posts.empty()) stop_sending(queue);
        for (; !queue.posts.empty(); queue.posts.erase(queue.posts.begin()))
            complete(*queue.oldest(), why);
    }
    for (auto &[order, window] : found->second.windows) {
        for (; !window.set_aside.empty(); window.set_aside.erase(window.set_aside.begin()))
            complete(*window.set_aside.begin()->second, why);
    }
    destinations_.erase(found);
}

/// Removes a message that the queue's state no longer counts. The caller must call continue_window() afterwards.
PostPtr MessageTransfer::take_out(Outbound &queue, std::uint64_t number) {
    Destination &destination = destinations_.at(queue.to);
    const auto found = queue.posts.find(number);
    if (found == queue.posts.begin()) {
        stop_sending(queue);
        destination.eager_bytes -= std::exchange(queue.eager_bytes, 0);
    }
    if (found->second->matched && queue.posts.size() == 1) destination.idle.insert(queue.number);
    PostPtr post = std::move(found->second);
    queue.posts.erase(found);
    Window &window = destination.windows.at(order_of(*post));
    window.open.erase(number);
    if (number <= window.last_offered) window.offered_bytes -= post->bytes;
    return post;
}

/// A withdrawal has come in time, so the message was not delivered.
void MessageTransfer::note_withdrawn(Outbound &queue, std::uint64_t number) {
    const PostPtr post = queue.posts.at(number);
    if (post->matched) destinations_.at(queue.to).windows.at(post->tag).set_aside[number] = post;
    take_out(queue, number);
    if (!post->matched) complete(*post, *post->given_up);
}

/// Withdraws a message, and all later ones of its tag if it is matched. The newest goes first, so that the receiver never has a
/// gap before a message that it can still deliver.
void MessageTransfer::give_up(const PostPtr &post, const Error &why) {
    if (!post->given_up) post->given_up = why;
    Window &window = destinations_.at(post->to).windows.at(order_of(*post));
    if (window.withdrawn_from != 0 && window.withdrawn_from <= post->number) return;
    const auto first = window.open.find(post->number);
    auto end = std::next(first);
    if (post->matched) {
        end = window.withdrawn_from != 0 ? window.open.lower_bound(window.withdrawn_from) : window.open.end();
        window.withdrawn_from = post->number;
    }
    const std::vector<std::pair<std::uint64_t, Outbound *>> newest_first(std::make_reverse_iterator(end),
                                                                         std::make_reverse_iterator(first));
    for (const auto &[number, queue] : newest_first) {
        if (queue->state.withdraw(number))
            note_withdrawn(*queue, number);
        else
            send_withdrawal(*queue);
    }
    for (const auto &[number, queue] : newest_first)
        send_next(*queue);
    continue_window(post->to, order_of(*post));
}

void MessageTransfer::withdraw_sends(const Error &why) {
    std::vector<PostPtr> all;
    for (const auto &[to, destination] : destinations_) {
        for (const auto &[order, window] : destination.windows) {
            for (const auto &[number, queue] : window.open)
                all.push_back(queue->posts.at(number));
            for (const auto &[number, post] : window.set_aside)
                all.push_back(post);
        }
    }
    std::erase_if(all, [](const PostPtr &post) { return !post->matched; });
    // All get their reason first, so that none is sent again when an earlier one turns out to have arrived.
    for (const PostPtr &post : all)
        post->given_up = post->given_up.value_or(why);
    for (const PostPtr &post : all) {
        if (!office_.completed(*post)) give_up(post, why);
    }
}

void MessageTransfer::give_up_overdue(Time now) {
    while (!deadlines_.empty() && std::get<Time>(deadlines_.begin()->first) <= now) {
        const PostPtr post = deadlines_.extract(deadlines_.begin()).mapped();
        const char *const cause = links_.up(post->to) ? " did not accept the message in time: it does not wait for it and its "
                                                        "mailbox is full, or the path to it is slow"
                                                      : " was not reachable in time";
        give_up(post, {pcclRankConnectionFailed, to_string(post->to) + cause});
    }
}

void MessageTransfer::fail_behind_closure(Post &post, std::uint64_t closure) {
    post.closure = closure;
    complete(post, Error{pcclRankConnectionFailed, "the message to " + to_string(post.to) +
                                                       " was not sent, because an earlier one with its tag has failed. Wait for "
                                                       "the earlier ones, and send again from the first that has failed"});
}

void MessageTransfer::reopen(const Post &failed) {
    const auto destination = destinations_.find(failed.to);
    if (destination == destinations_.end()) return;
    auto &closed_tags = destination->second.closed_tags;
    const auto closed = closed_tags.find(failed.tag);
    if (closed != closed_tags.end() && closed->second == failed.closure) closed_tags.erase(closed);
}

/// Does what has become possible after messages have left a window. Once all withdrawals have ended, the first message that was
/// given up fails, and so do all behind it. Those before it were withdrawn only for a message that has arrived after all.
void MessageTransfer::continue_window(PeerId to, const Order &order) {
    Destination &destination = destinations_.at(to);
    Window &window = destination.windows.at(order);
    if (window.withdrawn_from != 0 && window.open.lower_bound(window.withdrawn_from) == window.open.end()) {
        window.withdrawn_from = 0;
        std::uint64_t closure = 0;
        for (; !window.set_aside.empty(); window.set_aside.erase(window.set_aside.begin())) {
            const PostPtr &message = window.set_aside.begin()->second;
            if (message->given_up) {
                if (closure == 0) destination.closed_tags[message->tag] = closure = ++last_closure_;
                message->closure = closure;
                complete(*message, *message->given_up);
            } else if (closure != 0) {
                fail_behind_closure(*message, closure);
            } else {
                if (message->deadline) deadlines_.erase({*message->deadline, to, message->number});
                enqueue(message);
            }
        }
    }
    if (window.open.empty())
        destination.windows.erase(order);
    else
        fill_window(to, order);
}

Intake MessageTransfer::on_end(Link &link, const wire::FrameHeader &header) {
    const PeerId to = link.other();
    Outbound *const queue = find_queue(to, header.queue());
    if (header.aux >= protocol::kPostEnds || !queue) return Intake::reject("an end of a message that does not exist");
    const auto how = static_cast<PostEnd>(header.aux);
    const PostPtr post = queue->posts.empty() ? nullptr : queue->oldest();
    const auto refusal = [&]() -> Error {
        if (how == PostEnd::no_memory) return {pcclRankConnectionFailed, to_string(to) + " is out of memory for the message"};
        return {pcclInvalidArgument, "the message is larger than the mailbox of " + to_string(to) + " (pcclSetMailbox)"};
    };
    const bool is_refused = how == PostEnd::too_large || how == PostEnd::no_memory;
    if (is_refused && post && post->matched && post->number == header.message()) {
        // The receiver keeps the message in its line until the withdrawal, so that no later one passes it.
        give_up(post, refusal());
    } else if (const PostVerdict heard = queue->state.ended(header.message(), how); heard == PostVerdict::invalid) {
        return Intake::reject("an end that is impossible for its message");
    } else if (heard == PostVerdict::fresh) {
        if (how == PostEnd::withdrawn)
            note_withdrawn(*queue, post->number);
        else
            complete(*take_out(*queue, post->number), is_refused ? Status(refusal()) : Status());
        send_next(*queue);
        continue_window(to, order_of(*post));
    }
    ++destinations_.at(to).ends_received;
    answer_farewell(link);
    return {};
}

void MessageTransfer::receiver_unlinked(PeerId to) {
    const auto found = destinations_.find(to);
    if (found == destinations_.end()) return;
    Destination &destination = found->second;
    destination.next_position = 0;
    destination.eager_bytes = 0;
    destination.ends_received = 0;
    destination.farewell_after.reset();
    for (auto &[order, window] : destination.windows) {
        window.sending.clear();
        window.last_offered = 0;
        window.offered_bytes = 0;
    }
    std::set<Order> shortened;
    for (Outbound &queue : destination.queues) {
        queue.eager_bytes = 0;
        const auto over = queue.state.link_down();
        if (!over) continue;
        shortened.insert(order_of(*queue.oldest()));
        note_withdrawn(queue, *over);
    }
    for (const Order &order : shortened)
        continue_window(to, order);
}

/// A message for the mailbox that the peer may have received counts as delivered, because the peer may have passed its content
/// on. A matched message succeeds only with its receiver's word.
void MessageTransfer::receiver_gone(PeerId to) {
    if (Outbound *const mailbox = find_queue(to, 0); mailbox && mailbox->state.may_be_delivered())
        complete(*take_out(*mailbox, mailbox->state.head()), {});
    complete_all(to, {pcclRankConnectionLost, to_string(to) + " has left the run before it confirmed the message"});
}

}  // namespace pccl::peer
