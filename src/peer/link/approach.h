// Opens a TCP connection to a master or a relay, directly at any of its addresses or else through the proxy. Only the I/O thread
// uses it.
//
// A "way" is one connection attempt: to one address, either directly or through the proxy. Each attempt begins when the previous
// one has failed or has had its head start, and the first connection wins (RFC 8305, "Happy Eyeballs"). IPv4 addresses come
// first, because two peers can make a TCP simultaneous open only if the master sees both in the same address family. An Approach
// has no time limit of its own.
#pragma once

#include <array>
#include <optional>

#include <asio/steady_timer.hpp>

#include "net/lookup.h"
#include "net/proxy_talk.h"
#include "peer/link/dialling.h"

namespace pccl::peer {

/// Describes the server to connect to, and the proxy that may be used to reach it.
struct Destination {
    /// This is the server's host name or IP address, with its port. If the host is empty, only `addresses` are tried.
    HostPort name;
    std::vector<SocketAddress> addresses = {};
    Proxy proxy = {};
    /// The proxy is tried after this delay, or earlier if all direct attempts have failed.
    Duration proxy_after{};
    /// Whether to try the proxy after a direct connection was refused. If false, a refusal is taken to mean that the server is
    /// not running, rather than that a firewall blocks it.
    bool proxy_if_refused = true;
};

/// Describes how a server was reached: at which address, and whether through the proxy.
struct Entrance {
    /// This is the server's address. Its IP is unspecified if the proxy was given a host name to resolve.
    SocketAddress address;
    /// The proxy was asked to connect to this host and port. The host is empty for a direct connection.
    HostPort asked;

    bool proxied() const { return !asked.host.empty(); }
};

/// Races staggered connection attempts to one server, and reports the first one that succeeds.
class Approach : public std::enable_shared_from_this<Approach> {
public:
    struct Callbacks {
        std::function<void(Socket socket, const Entrance &entrance)> reached;
        std::function<void()> exhausted;
    };
    Approach(asio::io_context &io, const SocketOptions &options, Destination destination, Callbacks callbacks)
        : sockets_(io, options), timer_(io), destination_(std::move(destination)), callbacks_(std::move(callbacks)) {}

    void start();
    /// Connects only by the route `entrance`, which an earlier connection has found. Call it instead of start().
    void repeat(const Entrance &entrance);
    /// Selects which of the remaining connection attempts resume() may make: the direct ones, those through the proxy, or all.
    enum class Rest : std::uint8_t { direct, proxied, all };
    /// Continues with the remaining attempts after a connection was made but did not answer like the server. That happens with a
    /// firewall that accepts every connection. `why` is recorded as the result of that connection. Returns false if no attempt of
    /// the kind `rest` is left.
    bool resume(const std::string &why, Rest rest);
    /// Cancels all connection attempts. No callback is called afterwards.
    void close();

    /// Returns true while the DNS lookup of the server's name is in progress.
    bool resolves() const { return lookup_.has_value(); }
    /// Returns the error message of the DNS lookup of the server's name, or "" if the lookup has not failed.
    const std::string &unresolved() const { return unresolved_; }
    /// Returns true if an attempt to connect through the proxy has been started.
    bool has_proxy() const;
    /// Returns true if one of the server's addresses has refused the connection.
    bool was_refused() const;
    /// Returns a text for error messages that lists each started attempt with its result. If there was only one direct attempt,
    /// its address is left out.
    std::string results() const;

private:
    /// Holds the state of one connection attempt, either direct or through the proxy.
    struct Way {
        enum class State : std::uint8_t { untried, pending, reached, failed };
        Entrance entrance;
        State state = State::untried;
        std::string result = "no answer";
        std::shared_ptr<Approach> to_proxy = {};
    };
    /// Holds the state of a handshake that asks the proxy to connect to the server.
    struct Conversation {
        Socket socket;
        ProxyTalk talk;
        std::array<char, 1024> arrived{};
    };

    void add_way(const SocketAddress &address, const HostPort &asked);
    void add(const SocketAddress &address);
    void look_up();
    void resolved(const Result<Lookup::Addresses> &found);
    void advance();
    void begin(std::size_t way);
    void dial_proxy(std::size_t way);
    void converse(std::size_t way, const std::shared_ptr<Conversation> &conversation, const Result<std::string> &next);
    void failed(std::size_t way, std::string why);
    void reached(std::size_t way, Socket socket);
    void stop_all();

    Sockets sockets_;
    asio::steady_timer timer_;
    const Destination destination_;
    Callbacks callbacks_;
    std::optional<Lookup> lookup_;
    std::string unresolved_;
    std::vector<Way> ways_;
    std::vector<std::weak_ptr<Conversation>> conversations_;
    /// The next direct attempt does not begin before this time, unless all earlier attempts have failed.
    Time next_direct_;
    /// The next attempt through the proxy does not begin before this time, unless all earlier attempts have failed.
    Time next_proxied_;
    /// Whether new attempts may begin. It is false after close(), and from a successful connection until resume().
    bool searches_ = true;
    /// Whether a successful connection has cancelled the DNS lookup, so that resume() must start the lookup again.
    bool owes_lookup_ = false;
};

}  // namespace pccl::peer
