// Makes one peer's connections to a relay, for a link that has no direct path. wire/knock.h defines the handshake, whose first
// message is called the knock. Only the I/O thread uses it.
//
// Both peers open the remaining lanes (TCP connections) of the link once the relay has paired their first connections.
#pragma once

#include "peer/link/approach.h"

namespace pccl::peer {

/// Makes the lanes of one link through a relay, and proves to the relay that the master has permitted the link.
class Relaying final : public Meeting, public std::enable_shared_from_this<Relaying> {
public:
    Relaying(asio::io_context &io, SocketOptions options, wire::UseRelay order, Destination relay, const wire::OpenLink &how,
             Found found)
        : io_(io), options_(std::move(options)), order_(std::move(order)), relay_(std::move(relay)), second_(!how.dial),
          lanes_asked_(how.lanes), found_(std::move(found)), silence_(io) {}

    void start() { approach(0)->start(); }
    void close() override;
    std::string why() const override;

private:
    std::shared_ptr<Approach> approach(std::uint8_t lane);
    /// Asks the relay for a challenge on a new connection, and passes the nonce that it answers to claim().
    void knock(const SocketPtr &socket, std::uint8_t lane, const Entrance &entrance);
    /// Answers the relay's challenge with the permit's key, and waits until the relay has paired this lane with the other peer's.
    void claim(const SocketPtr &socket, std::uint8_t lane, const wire::Bytes &nonce);
    void try_next_way();
    /// Returns true if the handshake of a lane may continue: its last step had no error `why`, and close() has not been called.
    /// An error is recorded for why().
    bool passes(const std::string &why);

    asio::io_context &io_;
    const SocketOptions options_;
    const wire::UseRelay order_;
    const Destination relay_;
    /// Whether this peer is the second of the two peers that the master's permit names.
    const bool second_;
    const std::uint32_t lanes_asked_;
    Found found_;
    /// This timer starts the next connection attempt if the relay does not answer the first lane's latest request in time.
    asio::steady_timer silence_;
    /// Whether the relay has answered on one of the connections that were tried for the first lane.
    bool is_answered_ = false;
    /// Holds the connection attempts to the relay, with one Approach for each lane.
    std::vector<std::shared_ptr<Approach>> approaches_;
    std::vector<std::weak_ptr<Socket>> sockets_;
    /// The first lane has reached the relay by this route, and the other lanes use the same one.
    Entrance entrance_;
    /// Describes the latest failure or the unfinished step of the handshake. It is "" until the relay has been reached.
    std::string why_;
};

}  // namespace pccl::peer
