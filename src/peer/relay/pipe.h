// Forwards the bytes of one lane between two sockets. The relay's thread only.
//
// Guarantee: a pipe holds no bytes of its own. It looks at those in one socket, and removes them when the other has taken them.
#pragma once

#include <array>
#include <cstddef>
#include <memory>

#include <asio/ip/tcp.hpp>
#include <asio/steady_timer.hpp>

#include "base/time.h"

namespace pccl::peer {

/// Limits the rate of all pipes together. They are served in the order in which they have sent.
class Throttle {
public:
    static constexpr std::size_t kMostAtOnce = std::size_t{256} << 10;

    /// 0: no limit.
    explicit Throttle(std::uint32_t mbit_per_s) : bytes_per_us_(mbit_per_s / 8.0) {}
    std::size_t at_once() const;
    /// Returns the time for which the pipe must wait after it has sent these bytes.
    Duration charge(Time now, std::size_t bytes);

private:
    double bytes_per_us_;
    Time free_at_;
};

class Pipe : public std::enable_shared_from_this<Pipe> {
public:
    Pipe(asio::ip::tcp::socket first, asio::ip::tcp::socket second, Throttle &throttle);
    /// The pipe exists until both directions have ended.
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
