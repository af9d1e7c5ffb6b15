// A relay pairs the connections of two peers that have no direct path, and forwards their bytes on a thread of its own.
//
// Guarantee: the relay never opens a connection on behalf of a peer. It pairs two connections only if each proves that it has a
// key of the same Permit from the master. It pairs each lane of a permit only once. The peers' TLS passes through the relay, so
// it can neither read nor change their data.
#pragma once

#include <cstdint>
#include <list>
#include <map>
#include <thread>
#include <vector>

#include <asio/executor_work_guard.hpp>
#include <asio/steady_timer.hpp>

#include "base/fd.h"
#include "base/log_quota.h"
#include "peer/link/dialling.h"
#include "peer/relay/pipe.h"
#include "wire/knock.h"

namespace pccl::peer {

/// Authenticates incoming connections, pairs them, and forwards the bytes between them.
class Relay {
public:
    /// Starts the relay's thread. `mbit_per_s` limits the total rate that it forwards, and 0 means no limit. `connections` limits
    /// the number of its sockets.
    Relay(std::uint32_t mbit_per_s, std::size_t connections);
    Relay(const Relay &) = delete;
    Relay &operator=(const Relay &) = delete;
    ~Relay() { stop(); }

    /// Takes over an accepted connection whose first bytes, the request for a relay, have not been read. Any thread may call it.
    void take(Fd socket);
    /// Passes a message from the master to the relay. A Permit allows a link, and a CloseLink closes the connections of a peer
    /// that has left the run. Other messages are ignored. Any thread may call it.
    void order(wire::ToPeer message);
    /// Stops the relay's thread and waits for it. No handler of loop() runs afterwards.
    void stop();
    asio::io_context &loop() { return io_; }

private:
    /// A Caller is an incoming connection that has not been paired with the other peer's connection yet.
    struct Caller {
        SocketPtr socket;
        Time since;
        wire::Nonce nonce{};
        std::optional<wire::Claim> claim;
        /// Whether the connection has proved that it has a key of the permit that it claims.
        bool proven = false;
    };
    using CallerPtr = std::shared_ptr<Caller>;
    /// Holds the master's permit to relay one link, and the connections that were paired under it.
    struct Permitted {
        wire::Permit permit;
        Time since;
        /// Bit i is set if lane i of the link has been paired already, so that it cannot be claimed again.
        std::uint64_t used_lanes = 0;
        std::vector<std::weak_ptr<Pipe>> pipes;
    };

    void greet(Fd socket);
    void challenge(const CallerPtr &caller);
    /// Checks the caller's claim against its permit, and pairs the connection if the other peer's connection is waiting.
    void judge(const CallerPtr &caller);
    void join(Permitted &permitted, const CallerPtr &one, const CallerPtr &other);
    void refuse(const CallerPtr &caller, const std::string &why);
    void obey(const wire::ToPeer &message);
    /// Removes expired permits and connections that have waited too long. It runs once per second.
    void sweep();

    /// The throttle is declared before `io_` so that it outlives the pipes, which use it and are owned by the handlers in `io_`.
    Throttle throttle_;
    asio::io_context io_{1};
    asio::steady_timer sweeper_{io_};
    /// At most this many connections may wait to be paired.
    const std::size_t most_callers_;
    /// At most this many pairs of connections are forwarded at the same time.
    const std::size_t most_pipes_;
    /// Lists the connections that wait to be paired, the oldest first.
    std::list<CallerPtr> callers_;
    std::map<std::uint64_t, Permitted> permits_;
    /// This is an upper bound of the number of open pipes. Pipes that have ended count until sweep() recounts them.
    std::size_t pipes_ = 0;
    LogQuota refusals_;
    std::thread thread_;
};

}  // namespace pccl::peer
