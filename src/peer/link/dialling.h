// Declares the helpers that all methods of connecting to another peer share: direct dialling, hole punching and relays. Only one
// thread, that of their event loop, may use them.
#pragma once

#include <algorithm>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>

#include "base/address.h"
#include "base/time.h"
#include "wire/messages.h"

namespace pccl::peer {

using Socket = asio::ip::tcp::socket;
using SocketPtr = std::shared_ptr<Socket>;

/// Describes how a connection to another peer was made: directly, by hole punching or through a relay.
struct Route {
    wire::Way way = wire::Way::direct;
    /// This end has connected to this address, which is the relay's address for a relayed connection.
    SocketAddress address;
    /// This is a lower bound of the round-trip time to the other peer. It is needed because the kernel measures only the part of
    /// the path up to a relay.
    Duration round_trip{};
    /// The ends agree on this in their handshake.
    wire::Records records = wire::Records::plain;
};

/// Returns the number of lanes (TCP connections) for a link. `asked` is the number that its peers have configured, and is limited
/// to wire::kMaxLanes. If it is 0, the round-trip time decides.
std::size_t lanes_for(std::uint32_t asked, Duration round_trip);

struct SocketOptions {
    std::string congestion_control;
    /// Whether to limit TCP segments to wire::kSmallSegmentBytes, so that they pass a tunnel that drops large packets.
    bool small_segments = false;
};

/// Opens outgoing TCP connections asynchronously. Destroying the object cancels the attempts that are still in progress.
class Sockets {
public:
    Sockets(asio::io_context &io, SocketOptions options) : io_(io), options_(std::move(options)) {}
    Sockets(const Sockets &) = delete;
    Sockets &operator=(const Sockets &) = delete;
    ~Sockets() { close(); }

    /// A Done function receives the result of connect(). `why` is "" on success, and otherwise the reason for the failure.
    using Done = std::function<void(const SocketPtr &socket, const std::string &why)>;
    /// Starts connecting to `to`, and calls `done` later from the event loop. If `from_port` is given, the socket is bound to
    /// that local port, which other sockets may share. With a `from_port` of 0, the system chooses the port.
    void connect(const SocketAddress &to, Done done, std::optional<std::uint16_t> from_port = {});
    /// Closes all sockets from connect() that the caller has not moved elsewhere. Their `done` callbacks are not called
    /// afterwards.
    void close();
    asio::io_context &loop() const { return io_; }
    const SocketOptions &options() const { return options_; }

private:
    asio::io_context &io_;
    const SocketOptions options_;
    std::vector<std::weak_ptr<Socket>> all_;
    /// Pending connection attempts share this flag. close() sets it to false, which suppresses their callbacks.
    std::shared_ptr<bool> wanted_ = std::make_shared<bool>(true);
};

/// Sends `out`, then reads an answer of exactly `bytes` bytes and passes it to `done`. `why` is "" on success. `done` is not
/// called if this process closes the socket in the meantime.
void exchange(const SocketPtr &socket, wire::Bytes out, std::size_t bytes,
              std::function<void(const wire::Bytes &answer, const std::string &why)> done);

/// A Meeting is a method of connecting that the master arranges with both peers in advance: a TCP simultaneous open, or a relay.
/// Both peers get one socket for each lane of their link.
class Meeting {
public:
    using Found = std::function<void(Socket socket, const Route &route)>;
    virtual ~Meeting() = default;
    /// Stops connecting. The `Found` callback is not called afterwards.
    virtual void close() = 0;
    /// Returns a text for error messages that explains why no connection has been made so far.
    virtual std::string why() const = 0;
};

}  // namespace pccl::peer
