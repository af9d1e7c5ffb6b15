// What passes between the master (master.h) and its shell: the options, the inputs and the effects.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <variant>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "base/time.h"
#include "protocol/effects.h"
#include "protocol/life.h"
#include "protocol/link_plan.h"
#include "protocol/record.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// One control connection. The shell chooses the number and never reuses it.
using ConnId = Id<struct ConnTag, std::uint64_t>;

/// The relay in the master's own process, which has no socket. The shell passes its messages on.
inline constexpr ConnId kOwnRelay{UINT64_MAX};

/// In a run with more peers, the master allows for overload.
inline constexpr std::size_t kLargeRun = 32;

struct MasterOptions {
    Duration heartbeat_interval = std::chrono::seconds(1);
    Duration heartbeat_timeout = std::chrono::seconds(10);
    Duration misuse_grace = std::chrono::seconds(10);
    Duration straggler_after = std::chrono::seconds(10);  ///< a member that keeps half of the others waiting for longer is logged
    Duration remove_stragglers_after{};                   ///< such a member is removed after this; 0: never
    /// A newcomer is refused if it cannot catch up, or if it has pulled the shared state for `straggler_after`.
    bool refuse_slow_newcomers = false;
    Duration hello_timeout = wire::kHelloTimeout;
    Duration probe_duration = std::chrono::milliseconds(250);
    Duration probe_timeout = std::chrono::seconds(10);
    /// Life::over begins when the last peer has left, or with LifeEvent::first_peer_overdue if none has come.
    bool ends_when_empty = false;
    /// The shell carries out Persist, so a new process can take the place of this one.
    bool journal = false;
    /// A member that has not come back to a restarted master after this is lost.
    Duration recovery_window = std::chrono::seconds(10);
    /// The links of a group.
    LinkLimits links;
    /// A link that a peer requested is closed when it has not requested it again for this time.
    Duration idle_link = std::chrono::seconds(60);
    /// When the members of a group know about this many tags, they forget those that no operation uses.
    std::uint64_t idle_tags = 4096;
    /// True if `host` (wire::Reach) is the master's own, and no process listens on `port` there. Empty: that is not known.
    std::function<bool(std::uint64_t host, std::uint16_t port)> is_free_port = {};
};

// Inputs.
struct Connected {
    ConnId conn;
    SocketAddress from;
};
struct Received {
    ConnId conn;
    wire::ToMaster message;
};
/// End of file, a reset, or an invalid message. The shell has closed the connection.
struct Disconnected {
    ConnId conn;
    std::string why;
    bool broken = false;  ///< by an error of the network, which a router can cause
};
/// Bytes of an incomplete message arrived, so its sender is alive even if the message takes long.
struct BytesReceived {
    ConnId conn;
};
/// Time passed. The shell gives this input at next_timeout() or later.
struct MasterTick {};
/// An operator changes the run. The shell has checked the right to do so, and may_run().
struct Commanded {
    wire::RunCommand command;
    std::string author;  ///< for the log, for example "token 1f0c22ab"
};
using MasterInput = std::variant<Connected, Received, Disconnected, MasterTick, BytesReceived, Commanded, LifeEvent>;

// Effects. The shell carries them out in order.
struct SendToPeer {
    ConnId conn;
    wire::ToPeer message;
};
/// Close the connection when all bytes have been sent.
struct CloseConnection {
    ConnId conn;
    std::string why;
};
/// The record must be safe on disk before any later effect is carried out: a restarted master must know everything that members
/// were sent.
struct Persist {
    std::shared_ptr<const Record> record;
};
using MasterEffect = std::variant<SendToPeer, CloseConnection, Log, Persist>;
using MasterEffects = std::vector<MasterEffect>;

}  // namespace pccl::protocol
