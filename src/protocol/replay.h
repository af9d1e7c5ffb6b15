// Lets a control connection continue on another socket after a router has forgotten it.
//
// Both ends count the messages that change a state, and keep those that they send until a heartbeat acknowledges them.
// Guarantee: each such message is handled once, in the order in which it was sent. Pure.
#pragma once

#include <cstdint>
#include <deque>
#include <variant>

#include "wire/messages.h"

namespace pccl::protocol {

template <class... Kinds, class Message> bool is_one_of(const Message &message) {
    return (std::holds_alternative<Kinds>(message) || ...);
}

/// The shell of a peer sends these itself. Each can be lost without harm.
inline bool is_of_shell(const wire::ToMaster &message) {
    return is_one_of<wire::PeerReport, wire::PunchOffer, wire::NeedRelay, wire::LinkRate>(message);
}
inline bool is_counted(const wire::ToMaster &message) {
    return !is_of_shell(message) &&
           !is_one_of<wire::Hello, wire::Resume, wire::RecoveryReport, wire::Heartbeat, wire::Leave>(message);
}
inline bool is_counted(const wire::ToPeer &message) { return !is_one_of<wire::Welcome, wire::Heartbeat>(message); }

template <class Sent> class Replay {
public:
    void note_sent(const Sent &message) {
        if (is_counted(message)) kept_.push_back(message);
    }
    template <class Received> void note_received(const Received &message) { received_ += is_counted(message); }
    std::uint64_t received() const { return received_; }

    /// The other end has received this many. False: that is impossible, and nothing has changed.
    bool acknowledge(std::uint64_t count) {
        if (count < acknowledged_ || count - acknowledged_ > kept_.size()) return false;
        kept_.erase(kept_.begin(), kept_.begin() + static_cast<std::ptrdiff_t>(count - acknowledged_));
        acknowledged_ = count;
        return true;
    }
    const std::deque<Sent> &unacknowledged() const { return kept_; }

private:
    std::deque<Sent> kept_;
    std::uint64_t acknowledged_ = 0, received_ = 0;
};

}  // namespace pccl::protocol
