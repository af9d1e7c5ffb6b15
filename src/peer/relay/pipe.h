// Forwards the bytes of one relayed lane (TCP connection) between two sockets. Only the relay's thread uses it.
//
// Guarantee: a pipe buffers no bytes of its own. It peeks at the bytes in one socket, and removes them only when the other socket
// has accepted them.
#pragma once

#include <array>
#include <cstddef>
#include <memory>

#include <asio/ip/tcp.hpp>
#include <asio/steady_timer.hpp>

#include "base/time.h"

namespace pccl::peer {

/// Limits the total rate of all connections that a relay forwards. They may send again in the order in which they last sent.
class Throttle {
public:
    static constexpr std::size_t kMostAtOnce = std::size_t{256} << 10;

    /// Creates a throttle with a limit of `mbit_per_s`. A value of 0 means no limit.
    explicit Throttle(std::uint32_t mbit_per_s) : bytes_per_us_(mbit_per_s / 8.0) {}
    /// Returns the largest number of bytes that a pipe may forward in one step.
    std::size_t at_once() const;
    /// Records that a pipe has sent `bytes`, and returns how long that pipe must wait before it sends again.
    Duration charge(Time now, std::size_t bytes);

private:
    double bytes_per_us_;
    /// At this time, all bytes that were charged so far would have been sent at the limited rate.
    Time free_at_;
};

/// Forwards bytes in both directions between the sockets of two peers.
class Pipe : public std::enable_shared_from_this<Pipe> {
public:
    Pipe(asio::ip::tcp::socket first, asio::ip::tcp::socket second, Throttle &throttle);
    /// Starts forwarding. The pipe keeps itself alive until both directions have ended.
    void start();
    void close();

private:
    void forward(std::size_t from);
    void end(std::size_t from);

    std::array<asio::ip::tcp::socket, 2> sockets_;
    std::array<asio::steady_timer, 2> timers_;
    Throttle &throttle_;
};

}  // namespace pccl::peer
