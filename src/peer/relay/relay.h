// A relay: joins the connections of two peers that have no direct path, and forwards their bytes on a thread of its own.
//
// Guarantee: it connects to no address for a peer. It joins two connections only if each proves a key of one Permit of the
// master, and each lane of a permit once. The peers' TLS passes through it, so it can neither read nor change their data.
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

class Relay {
public:
    /// `mbit_per_s`: limit of the bytes that it forwards; 0: none. `connections`: limit of its sockets.
    Relay(std::uint32_t mbit_per_s, std::size_t connections);
    Relay(const Relay &) = delete;
    Relay &operator=(const Relay &) = delete;
    ~Relay() { stop(); }

    /// Adds a connection whose knock has not been read. Any thread.
    void take(Fd socket);
    /// A Permit, or a CloseLink for a peer that has left the run. Other messages are ignored. Any thread.
    void order(wire::ToPeer message);
    /// Ends the thread. No handler of loop() runs after this.
    void stop();
    asio::io_context &loop() { return io_; }

private:
    /// A connection that is not joined with another one yet.
    struct Caller {
        SocketPtr socket;
        Time since;
        wire::Nonce nonce{};
        std::optional<wire::Claim> claim;
        bool proven = false;
    };
    using CallerPtr = std::shared_ptr<Caller>;
    struct Permitted {
        wire::Permit permit;
        Time since;
        std::uint64_t used_lanes = 0;  ///< one bit each
        std::vector<std::weak_ptr<Pipe>> pipes;
    };

    void greet(Fd socket);
    void challenge(const CallerPtr &caller);
    void judge(const CallerPtr &caller);
    void join(Permitted &permitted, const CallerPtr &one, const CallerPtr &other);
    void refuse(const CallerPtr &caller, const std::string &why);
    void obey(const wire::ToPeer &message);
    void sweep();

    Throttle throttle_;  ///< before the loop, whose handlers keep pipes
    asio::io_context io_{1};
    asio::steady_timer sweeper_{io_};
    const std::size_t most_callers_, most_pipes_;
    std::list<CallerPtr> callers_;  ///< oldest first
    std::map<std::uint64_t, Permitted> permits_;
    std::size_t pipes_ = 0;  ///< at most; sweep() counts them
    LogQuota refusals_;
    std::thread thread_;
};

}  // namespace pccl::peer
