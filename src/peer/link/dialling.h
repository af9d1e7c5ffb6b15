// The parts that all ways to another peer share. I/O thread only.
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

/// How a connection was made.
struct Route {
    wire::Way way = wire::Way::direct;
    SocketAddress address;  ///< that this end has connected to
    Duration round_trip{};  ///< at least; the kernel knows only the part up to a relay
};

/// The lanes of a link whose peers have asked for `asked`; 0: for no number.
std::size_t lanes_for(std::uint32_t asked, Duration round_trip);

struct SocketOptions {
    std::string congestion_control;
    bool small_segments = false;
};

/// Sockets that are being connected. Its end ends their operations.
class Sockets {
public:
    Sockets(asio::io_context &io, SocketOptions options) : io_(io), options_(std::move(options)) {}
    Sockets(const Sockets &) = delete;
    Sockets &operator=(const Sockets &) = delete;
    ~Sockets() { close(); }

    /// `done` gets "" or the reason of the failure, from the event loop. `from_port`: shared with other sockets; 0: any.
    using Done = std::function<void(const SocketPtr &socket, const std::string &why)>;
    void connect(const SocketAddress &to, Done done, std::optional<std::uint16_t> from_port = {});
    /// Closes those that their user has not moved away. There are no callbacks for them after this.
    void close();
    asio::io_context &loop() const { return io_; }
    const SocketOptions &options() const { return options_; }

private:
    asio::io_context &io_;
    const SocketOptions options_;
    std::vector<std::weak_ptr<Socket>> all_;
    std::shared_ptr<bool> wanted_ = std::make_shared<bool>(true);
};

/// Sends `out`, then reads `bytes`. `done` is not called if the socket is closed here meanwhile.
void exchange(const SocketPtr &socket, wire::Bytes out, std::size_t bytes,
              std::function<void(const wire::Bytes &answer, const std::string &why)> done);

/// Connections on which the ends have agreed before: a simultaneous open, or a relay. Both ends get a socket for each lane.
class Meeting {
public:
    using Found = std::function<void(Socket socket, const Route &route)>;
    virtual ~Meeting() = default;
    /// There are no callbacks after this.
    virtual void close() = 0;
    /// The reason why it has found nothing so far.
    virtual std::string why() const = 0;
};

}  // namespace pccl::peer
