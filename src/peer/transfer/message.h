// The objects that a caller shares with the I/O thread to send or receive one message. PostOffice guards their private members.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>

#include "base/ids.h"
#include "base/result.h"
#include "base/time.h"
#include "peer/memory/packed.h"

namespace pccl::peer {

/// A caller's message to another peer. The library reads `data` until the post is completed.
struct Post {
    PeerId to;
    Tag tag;
    const std::byte *data = nullptr;
    std::size_t bytes = 0;
    std::optional<Time> deadline;  ///< when the message is withdrawn
    bool matched = false;          ///< for a Receive, not for the mailbox
    Buffer copy;                   ///< holds `data` if the caller's message is in the memory of a device

    // The I/O thread sets these until the post is completed.
    /// Counts the messages to that peer.
    std::uint64_t number = 0;
    /// The reason for which the sender has given this message up. A message that only follows such a one has none.
    std::optional<Error> given_up;
    /// Names the failure that has closed the message's tag (MessageTransfer::reopen). It is 0 if the message has not met one.
    std::uint64_t closure = 0;

private:
    friend class PostOffice;
    bool completed = false;
    Status outcome;
    std::function<void()> on_end;
};
using PostPtr = std::shared_ptr<Post>;

/// A received message.
struct Message {
    PeerId from;
    Tag tag;
    std::uint64_t number = 0;
    Buffer data;  ///< null if the message is in the buffer of its receive
    std::size_t bytes = 0;
    bool matched = false;  ///< for a Receive, not for the mailbox
};

/// A caller's wish for the next matched message with a tag.
struct Receive {
    std::optional<PeerId> from;  ///< nullopt: from any peer
    Tag tag;
    std::size_t capacity = 0;
    std::uint64_t number = 0;  ///< counts the receives of this peer

private:
    friend class PostOffice;
    enum class Stage {
        waiting,
        promised,  ///< a message for it is arriving in the library's memory. It can still take another one
        filling,   ///< the I/O thread writes a message into `lent`
        recalled,  ///< its caller has aborted, and waits until the I/O thread has stopped that
        completed,
    };
    Stage stage = Stage::waiting;
    std::byte *lent = nullptr;
    Message message;
    Status failure;
    std::function<void()> on_end;
};
using ReceivePtr = std::shared_ptr<Receive>;

}  // namespace pccl::peer
