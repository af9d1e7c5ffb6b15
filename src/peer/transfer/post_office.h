// State that the callers that exchange messages share with the I/O thread: the mailbox, and the outcomes of posts. Any thread.
//
// There are two kinds of messages. Those of pcclPost wait in the mailbox until somebody takes the oldest one with their tag.
// Those of pcclSend are *matched*: each goes to the oldest receive for its sender and tag, or waits for one. Both kinds share the
// room.
//
// A message is admitted before it is received. The limits apply to messages that nobody awaits, held or in flight. A caller that
// waits gets its message whatever the mailbox holds, and a large one goes straight into a buffer that the caller has lent.
//
// A receive from any sender is matched only with a complete message. If it were bound to a message that then does not arrive,
// it could take a message of another sender whose earlier one is in a later receive.
#pragma once

#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "peer/transfer/match_tables.h"
#include "peer/transfer/message.h"

namespace pccl::peer {

class PostOffice {
public:
    struct Limits {
        std::uint64_t bytes = std::uint64_t{1} << 30;
        std::uint32_t messages = 4096;
    };

    // ---- for the I/O thread
    /// A membership begins or continues.
    void open();
    /// The permission to receive one message.
    struct Admission {
        ReceivePtr receive;         ///< that awaits the message; or null
        std::byte *into = nullptr;  ///< its buffer. Null: the message takes room in the mailbox
    };
    enum class Room { yes, later, never };
    /// `later`: there is no place at present. Without a membership there never is, because a peer that has left receives no
    /// messages. `never`: a message for the mailbox is larger than the mailbox. `is_in_turn`: it can take free room.
    /// `may_claim_receive` is false while an earlier message of its sender and tag could still need the next receive.
    Room admit(const Message &offer, bool is_in_turn, Admission &admission, bool may_claim_receive = true);
    /// The message will not arrive, and nothing writes to its place any more. `failure`: its receive ends with that.
    void release(const Message &offer, const Admission &admission, const Status &failure = {});
    /// The message has arrived.
    void deliver(Message message, const Admission &admission);
    /// True if the I/O thread must release the buffer of this receive.
    bool is_recalled(const Receive &receive) const;
    bool has_recalled() const;
    /// Returns the tags of the receives that have begun to wait for a message since the last call.
    std::vector<Tag> take_awaited_tags();
    /// The members of the group from now on. Receives from other peers fail, unless their message has arrived.
    void set_members(const std::vector<PeerId> &members);
    void complete(Post &post, pcclResult_t code, const std::string &why);
    /// The membership has ended: empties the mailbox, and ends the waits of take() with this error.
    void end(pcclResult_t code, const std::string &why);

    // ---- for callers
    void set_limits(const Limits &limits);
    /// Ends all waits with an error.
    void abort();
    /// Error: pcclTimeout if the outcome is unknown at the deadline or abort() was called; otherwise the reason why the message
    /// failed.
    Status await(Post &post, std::optional<Time> deadline);
    bool completed(const Post &post) const;
    /// Waits for a message with that tag and takes the oldest one. A message larger than `capacity` stays in the mailbox: the
    /// result is pcclInvalidArgument, and `out` describes the message without its data.
    Status take(Tag tag, std::size_t capacity, std::optional<Time> deadline, Message &out);

    /// Receives are given messages in the order of these calls.
    ReceivePtr receive(std::optional<PeerId> from, Tag tag, std::size_t capacity);
    /// The I/O thread can write to this host memory until await() has returned a final outcome.
    void lend(Receive &receive, std::byte *buffer);
    /// Waits for the message of a receive. Every outcome except pcclTimeout is final. A message larger than its capacity waits
    /// for the next receive: the result is pcclInvalidArgument, and `out` describes the message without its data.
    Status await(const ReceivePtr &receive, std::optional<Time> deadline, Message &out);
    /// The caller of a receive without a lent buffer no longer waits. False: it is too late, and await() has the outcome.
    bool withdraw(const ReceivePtr &receive);

    /// Calls `on_end` once, as soon as await() has a final outcome. It runs with a lock held, so it must not call this object.
    void watch(Post &post, std::function<void()> on_end);
    /// A receive that is watched counts as awaited, so abort() ends it.
    void watch(const ReceivePtr &receive, std::function<void()> on_end);

private:
    using Stage = Receive::Stage;

    ReceivePtr receive_for(const Message &offer);
    bool is_awaited_post(Tag tag) const;
    void end_admission(const Message &message, const Admission &admission);
    void set_stage(const ReceivePtr &receive, Stage stage);
    void end_receive(const ReceivePtr &receive, Message message, const Status &outcome = {});
    void refuse_too_large(const ReceivePtr &receive, const Message &message);
    void abort_receive(const ReceivePtr &receive);
    bool has_lost_sender(const Receive &receive) const;
    void match(Message message);
    void match(const ReceivePtr &receive);
    bool wait(std::unique_lock<std::mutex> &lock, std::optional<Time> deadline);

    mutable std::mutex mutex_;
    std::condition_variable changed_;
    Limits limits_;
    std::uint64_t bytes_ = 0, messages_ = 0;   ///< held or reserved; awaited messages can exceed the limits
    std::map<Tag, std::deque<Message>> held_;  ///< in the mailbox
    std::multiset<Tag> arriving_;              ///< admitted to the mailbox
    std::multiset<Tag> takers_;                ///< that wait in take()
    /// No receive of `open_` accepts a message of `unmatched_`.
    MessageTable unmatched_;
    /// Has the receives that are waiting or promised.
    ReceiveTable open_;
    /// Has the receives that are waiting.
    ReceiveTable unpromised_;
    /// Has the receives that are watched and not completed.
    ReceiveTable watched_;
    std::vector<Tag> awaited_tags_;
    std::uint64_t last_receive_ = 0;
    std::size_t recalled_ = 0;
    std::set<PeerId> members_;
    std::uint64_t aborts_ = 0, ends_ = 0;
    bool over_ = true;  ///< there is no membership
    Error end_{pcclInvalidUsage, "not connected: call pcclConnect first"};
};

}  // namespace pccl::peer
