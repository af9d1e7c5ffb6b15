// Messages between peers. They use the links of the operations, and are independent of operations and views. I/O thread only.
//
// protocol/post.h explains why each message of a queue is delivered exactly once or not at all; message_sender.cc,
// message_outcomes.cc and message_receiver.cc handle its frames. A message is sent only after its receiver has a place for it, so
// that a full mailbox delays nothing else on the link. A small message is sent with its offer, and sent again if the receiver had
// no place.
//
// A queue has one message in flight. Queue 0 to a peer has the messages for its mailbox, which get room in the order of their
// offers. A tag of matched messages takes a further queue for each message in its window, so that they travel together, and a
// message that nobody awaits delays no other tag.
//
// The receiver gets a prefix of the matched messages of one sender and tag, in order, by four rules:
// - The receiver considers their offers and withdrawals in the order in which they were sent, even if frames overtake each other.
// - The messages with a place are always the oldest ones. If one loses the buffer of its receive, all later ones lose their places.
// - A complete message is delivered only after all earlier ones have ended.
// - A sender that gives a message up withdraws all later ones too, the newest first. If the message was not delivered, they fail
//   with it, and the tag is *closed*: further messages fail until the program has learned of the failure.
#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <tuple>
#include <vector>

#include "base/time.h"
#include "peer/link/frame_consumer.h"
#include "peer/link/link_table.h"
#include "peer/transfer/farewell.h"
#include "peer/transfer/post_office.h"
#include "protocol/post.h"

namespace pccl::peer {

class MessageTransfer final : public FrameConsumer {
public:
    MessageTransfer(LinkTable &links, PostOffice &office) : links_(links), office_(office) {}
    ~MessageTransfer() override;

    /// Sends a message. The post office completes it when its outcome is known, or at end().
    void post(const PostPtr &post);
    /// The program has learned that this message has failed, so it can send with its tag again.
    void reopen(const Post &failed);
    /// Gives up all matched messages that have not ended.
    void withdraw_sends(const Error &why);
    /// Asks the senders of matched messages to confirm that they know of all deliveries, because they count an unconfirmed
    /// message as failed once this peer has left. Calls `then` when all have, or after a few seconds. Returns false instead if
    /// there is nobody to ask.
    bool bid_farewell(Time now, std::function<void()> then);
    /// The members of the group from now on. Posts to other peers end.
    void set_members(const std::vector<PeerId> &members);
    /// The peer has left the run for good, and its link is down.
    void peer_gone(PeerId other);
    /// The membership has ended. The memory of posts and receives is not accessed after this.
    void end(pcclResult_t code, const std::string &why);
    /// A message was taken out of the mailbox.
    void room_made();
    /// A receive with this tag has begun to wait.
    void receive_waits(Tag tag);
    /// Any thread. The next tick makes up for an answer that is out of date.
    bool has_waiting_offers() const { return waiting_.has_sends; }

    std::vector<wire::FrameKind> kinds() const override;
    Intake prepare_receive(Link &link, const wire::FrameHeader &header) override;
    /// The payload of an offer or of a chunk.
    bool receive(Link &link, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    void damaged(Link &link, const wire::FrameHeader &header) override;
    /// Sends a chunk again that arrived damaged. If the program has changed the message since, the message is withdrawn instead.
    void send_again(Link &link, const wire::FrameHeader &sent) override;
    void unwritable(Link &link, const wire::FrameHeader &header) override;
    void link_up(Link &link) override;
    void link_down(PeerId other) override;
    void tick(Time now) override;
    void clear(const Error &why) override { end(why.code, why.what); }

private:
    /// Names the messages that must stay in order: those with one tag for receives, or those for the mailbox, which have no
    /// value.
    using Order = std::optional<Tag>;
    template <class M> static Order order_of(const M &message) { return message.matched ? Order(message.tag) : std::nullopt; }

    /// One queue of messages to a peer.
    struct Outbound {
        /// Makes the next chunk of the oldest message, and returns whether that was its last one.
        bool next_frame(OutFrame &frame);
        PeerId to;
        std::uint32_t number = 0;
        protocol::PostSender state;
        std::map<std::uint64_t, PostPtr> posts;  ///< the messages that `state` counts, by number
        const PostPtr &oldest() const { return posts.begin()->second; }
        std::size_t chunk_bytes = 0;
        std::uint32_t next_chunk = 0;
        std::size_t eager_bytes = 0;  ///< the oldest message's part of Destination::eager_bytes
    };
    /// The messages of one order to a peer. It sends the chunks of the oldest granted message first.
    struct Window final : Producer {
        bool produce(Link &link, OutFrame &frame) override;
        /// The next grant wakes it.
        bool falls_asleep() override { return true; }
        /// The queue of each message that has not ended, by the message's number.
        std::map<std::uint64_t, Outbound *> open;
        /// The messages that have a grant and chunks to send.
        std::map<std::uint64_t, Outbound *> sending;
        /// The messages up to this number have been offered or withdrawn on the present link.
        std::uint64_t last_offered = 0;
        /// The size of those messages that have not ended.
        std::uint64_t offered_bytes = 0;
        /// The last message behind which a later one was queued, because the window was full.
        std::uint64_t last_followed = 0;
        /// The matched messages from this number on are being withdrawn. It is 0 if none is.
        std::uint64_t withdrawn_from = 0;
        /// The withdrawn messages that were not delivered, and those that were posted meanwhile. They fail or are sent again when
        /// all withdrawals have ended.
        std::map<std::uint64_t, PostPtr> set_aside;
    };
    /// Messages to one peer.
    struct Destination {
        std::deque<Outbound> queues;   ///< by number
        std::set<std::uint32_t> idle;  ///< without messages; never queue 0
        std::map<Order, Window> windows;
        std::map<Tag, std::uint64_t> closed_tags;  ///< each with its Post::closure
        std::uint32_t next_position = 0;           ///< of the next offer or withdrawal for a receive on the present link
        std::uint64_t ends_received = 0;           ///< on the present link
        /// If the peer is about to leave, the number of ends after which it gets its answer.
        std::optional<std::uint64_t> farewell_after;
        std::size_t eager_bytes = 0;  ///< see wire::kEagerMessageBytes
        std::uint64_t last_message = 0;
        bool used = false;  ///< since its link was last requested
    };
    /// One queue of messages from a peer.
    struct Inbound {
        enum class Stage {
            idle,
            behind,    ///< it has no place, and has not asked for one
            waiting,   ///< for a place
            arriving,  ///< the post office has admitted it
            complete,  ///< it has arrived, and an earlier message has not ended
            draining,  ///< its place was taken back. The rest is dropped, and then it waits for another place
            refused,   ///< there was no memory for it, and its sender must withdraw it
        };
        enum class Chunk : std::uint8_t { absent, begun, complete };
        Stage stage = Stage::idle;
        std::uint32_t number = 0;
        std::uint64_t turn = 0;  ///< among the offers that wait
        protocol::PostReceiver state;
        Message message;  ///< the one that is offered
        Buffer payload;   ///< the content that came with the offer, while that offer is being considered
        PostOffice::Admission admission;
        std::size_t chunk_bytes = 0;
        std::vector<Chunk> chunks;
        std::size_t missing = 0;  ///< chunks that are not complete; while draining, those that are absent
        std::byte *place() const { return admission.into ? admission.into : message.data.get(); }
    };
    /// The offered messages of one order from a peer, by their numbers.
    struct Line {
        std::map<std::uint64_t, Inbound *> placed;
        /// These are all newer than the placed ones. Only the first can wait for a place.
        std::map<std::uint64_t, Inbound *> unplaced;
        /// The number of placed messages that are not in the buffer of a receive.
        std::size_t in_library = 0;
    };
    /// The offers that wait for a place. The last part of each key is their turn.
    struct WaitingOffers {
        void add(Inbound &queue);
        void remove(const Inbound &queue);
        std::map<std::uint64_t, Inbound *> posts;
        std::map<std::pair<std::size_t, std::uint64_t>, Inbound *> sends_by_size;
        std::map<std::pair<Tag, std::uint64_t>, Inbound *> sends_by_tag;
        std::uint64_t last_turn = 0;
        std::atomic<bool> has_sends{false};
    };
    /// An offer or a withdrawal.
    struct Request {
        wire::FrameHeader header;
        Buffer payload;  ///< null if the message must be granted
    };
    /// Messages from one peer.
    struct Source {
        std::map<std::uint32_t, Inbound> queues;  ///< by number
        std::map<Order, Line> lines;
        std::uint32_t next_position = 0;
        /// Requests that have overtaken an earlier one, by their position, and the bytes of their payloads.
        std::map<std::uint32_t, Request> early_requests;
        std::size_t early_bytes = 0;
        std::uint64_t ends_sent = 0;    ///< on the present link
        bool has_sent_matched = false;  ///< an offer or a withdrawal of such a message, on the present link
    };

    static wire::FrameHeader header_of(wire::FrameKind kind, std::uint32_t queue, std::uint64_t message);

    // message_sender.cc
    void enqueue(const PostPtr &post);
    Outbound &add_queue(PeerId to, Destination &destination);
    Outbound &queue_for(const Post &post, Destination &destination, Window &window);
    Outbound *find_queue(PeerId to, std::uint32_t number);
    void send_withdrawal(Outbound &queue);
    void send_next(Outbound &queue);
    void fill_window(PeerId to, const Order &order);
    static void offer(Link &link, Destination &destination, Outbound &queue);
    void stop_sending(Outbound &queue);
    Intake on_grant(PeerId from, const wire::FrameHeader &header);
    void request_links(Time now);

    // message_outcomes.cc
    void complete(Post &post, const Status &outcome);
    void complete_all(PeerId to, const Error &why);
    PostPtr take_out(Outbound &queue, std::uint64_t number);
    void note_withdrawn(Outbound &queue, std::uint64_t number);
    void give_up(const PostPtr &post, const Error &why);
    void give_up_overdue(Time now);
    void fail_behind_closure(Post &post, std::uint64_t closure);
    void continue_window(PeerId to, const Order &order);
    Intake on_end(Link &link, const wire::FrameHeader &header);
    void receiver_unlinked(PeerId to);
    void receiver_gone(PeerId to);

    // message_transfer.cc
    Intake on_farewell(Link &link, const wire::FrameHeader &header);
    void answer_farewell(Link &link);

    // message_receiver.cc
    Inbound &inbound(const Link &link, const wire::FrameHeader &header);
    Line &line_of(const Inbound &queue);
    static Intake on_offer(const wire::FrameHeader &header);
    Status sort_request(Link &link, Request request);
    Status consider(Link &link, Request request);
    Status consider_offer(Link &link, Request offer);
    Status consider_withdrawal(Link &link, const wire::FrameHeader &header);
    Intake on_chunk(Link &link, const wire::FrameHeader &header);
    void advance(PeerId from, Order order, bool is_in_turn = true);
    bool find_place(Inbound &queue, Line &line, bool is_in_turn);
    void refuse(Link &link, Inbound &queue);
    void grant(Inbound &queue);
    bool try_to_grant(Inbound &queue, bool is_in_turn);
    void grant_posts();
    void grant_waiting();
    void leave_line(Inbound &queue);
    void release_place(Inbound &queue, const Status &failure = {});
    void drain_later_ones(const Inbound &queue);
    void take_buffer_back(Inbound &queue, const Status &failure);
    void drain(Inbound &queue, const Status &failure);
    static void end_draining(Inbound &queue);
    void drain_recalled();
    void sender_unlinked(PeerId from);
    void finish(Link &link, Inbound &queue, protocol::PostEnd how);
    void forget_message(Inbound &queue);
    void deliver(Link &link, Inbound &queue);
    void send_end(Link &link, const Inbound &queue, std::uint64_t message, protocol::PostEnd how);

    LinkTable &links_;
    PostOffice &office_;
    std::set<PeerId> members_;
    std::map<PeerId, Destination> destinations_;
    std::map<PeerId, Source> sources_;
    /// The messages that have a time limit, by that time, their receiver and their number.
    std::map<std::tuple<Time, PeerId, std::uint64_t>, PostPtr> deadlines_;
    std::uint64_t last_closure_ = 0;
    WaitingOffers waiting_;
    Time next_request_;  ///< of the links that are used
    Farewell farewell_;
};

}  // namespace pccl::peer
