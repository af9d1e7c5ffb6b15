// Connects two peers behind NAT routers by TCP hole punching, also called a simultaneous open (RFC 5382, section 4.2). Only the
// I/O thread uses it.
//
// Each peer connects to the master from a few local ports, and learns the public ports to which its routers map them. Both peers
// then connect to each other from these ports at the same moment, so that each router treats the other peer's SYN as an answer.
// That works if the routers map a local port to the same public port for every destination.
#pragma once

#include <array>

#include <asio/steady_timer.hpp>

#include "peer/link/dialling.h"

namespace pccl::peer {

/// Holds a few local TCP ports and the public ports to which NAT routers map them. Links that begin at about the same time share
/// one such object.
class MappedPorts : public std::enable_shared_from_this<MappedPorts> {
public:
    explicit MappedPorts(asio::io_context &io) : sockets_(io, {}) {}
    /// Connects to the master from each local port, and asks it which public port it sees.
    void ask(const SocketAddress &master);
    /// Calls `ready` once all public ports are known. That can be immediately, or never if a request to the master fails.
    void then(std::function<void()> ready);
    /// Returns true if the ports are recent enough for another link to share them. A later attempt needs new ports, because
    /// routers remember the connections of the previous attempt.
    bool is_fresh() const { return monotonic_now() - made_ < std::chrono::seconds(1); }

    using Ports = std::array<std::uint16_t, wire::kPunchPorts>;
    const Ports &local() const { return local_; }
    const Ports &outer() const { return outer_; }
    Duration round_trip() const { return round_trip_; }

private:
    void connected(std::size_t which, const SocketPtr &socket);

    const Time made_ = monotonic_now();
    Sockets sockets_;
    /// Holds the connections on which the master has reported a public port. They stay open, so that the routers keep the
    /// mappings.
    std::vector<SocketPtr> answered_;
    Ports local_{};
    /// These are the public ports that the master sees, one for each port in `local_`.
    Ports outer_{};
    Duration round_trip_{};
    std::vector<std::function<void()>> waiting_;
};

/// Makes the lanes (TCP connections) of one link by hole punching, and retries each lane until it connects or close() is called.
class Punching final : public Meeting, public std::enable_shared_from_this<Punching> {
public:
    Punching(asio::io_context &io, const SocketOptions &options, std::shared_ptr<MappedPorts> ports, Found found)
        : sockets_(io, options), timer_(io), ports_(std::move(ports)), found_(std::move(found)) {}

    /// Starts connecting to the other peer's public ports after the delay that `order` gives. `how` is the master's instruction
    /// to open the link. It gives the configured number of lanes, and which end of the link this peer is.
    void start(const wire::Punch &order, const wire::OpenLink &how);
    void close() override;
    std::string why() const override { return "a simultaneous open with " + to_string(ip_) + " has failed"; }

private:
    /// Holds the two ports of one lane: this peer's local port, and the other peer's public port.
    struct PortPair {
        std::uint16_t local;
        std::uint16_t outer;
    };
    void connect_after(Duration delay);

    Sockets sockets_;
    asio::steady_timer timer_;
    std::shared_ptr<MappedPorts> ports_;
    Found found_;
    IpAddress ip_;
    /// Lists the ports of the lanes that will be dialled when `timer_` expires.
    std::vector<PortPair> due_;
};

}  // namespace pccl::peer
