// Connections through two routers by a simultaneous open (RFC 5382, section 4.2). I/O thread only.
//
// Each end connects to the master from a few ports, and learns their numbers outside its routers. Both then connect to each other
// from these ports at the same moment, so that each router takes the other end's SYN for an answer. That works if the routers
// give a local port the same outer port for every destination.
#pragma once

#include <array>

#include <asio/steady_timer.hpp>

#include "peer/link/dialling.h"

namespace pccl::peer {

/// The links that begin at about the same time share one.
class MappedPorts : public std::enable_shared_from_this<MappedPorts> {
public:
    explicit MappedPorts(asio::io_context &io) : sockets_(io, {}) {}
    void ask(const SocketAddress &master);
    /// Calls `ready` once all ports are known, which may be at once or never.
    void then(std::function<void()> ready);
    /// A later attempt needs other ports, because routers remember the connections of the last one.
    bool is_fresh() const { return monotonic_now() - made_ < std::chrono::seconds(1); }

    using Ports = std::array<std::uint16_t, wire::kPunchPorts>;
    const Ports &local() const { return local_; }
    const Ports &outer() const { return outer_; }
    Duration round_trip() const { return round_trip_; }

private:
    void connected(std::size_t which, const SocketPtr &socket);

    const Time made_ = monotonic_now();
    Sockets sockets_;
    std::vector<SocketPtr> answered_;  ///< they stay open, so that the routers keep their ports
    Ports local_{}, outer_{};
    Duration round_trip_{};
    std::vector<std::function<void()>> waiting_;
};

class Punching final : public Meeting, public std::enable_shared_from_this<Punching> {
public:
    Punching(asio::io_context &io, const SocketOptions &options, std::shared_ptr<MappedPorts> ports, Found found)
        : sockets_(io, options), timer_(io), ports_(std::move(ports)), found_(std::move(found)) {}

    /// `how`: the order of the link.
    void start(const wire::Punch &order, const wire::OpenLink &how);
    void close() override;
    std::string why() const override { return "a simultaneous open with " + to_string(ip_) + " has failed"; }

private:
    struct PortPair {
        std::uint16_t local, outer;
    };
    void connect_after(Duration delay);

    Sockets sockets_;
    asio::steady_timer timer_;
    std::shared_ptr<MappedPorts> ports_;
    Found found_;
    IpAddress ip_;
    std::vector<PortPair> due_;  ///< lanes for which the timer runs
};

}  // namespace pccl::peer
