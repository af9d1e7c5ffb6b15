// Makes the TCP connections of a link, up to the end of their handshakes. I/O thread only.
//
// It tries the ways in the order of their cost, each a moment after the last, and without ending the earlier ones: the other
// peer's addresses, a simultaneous open, a relay. The handshake shows whether the right peer has answered. The link chooses among
// the connections, and then calls settle().
#pragma once

#include <deque>
#include <optional>

#include "peer/link/approach.h"
#include "peer/link/connection.h"
#include "peer/link/dialling.h"
#include "peer/link/greeting.h"
#include "peer/link/punching.h"

namespace pccl::peer {

/// The services of a peer that its links share.
class PathServices {
public:
    virtual ~PathServices() = default;
    /// Dropped while there is no master.
    virtual void tell_master(const wire::ToMaster &message) = 0;
    /// Completes an address from the master: the master's own ip and port, and the zone.
    virtual SocketAddress completed(SocketAddress address) const = 0;
    virtual Destination destination_of(const wire::UseRelay &order) const = 0;
    virtual std::shared_ptr<MappedPorts> mapped_ports() = 0;
    /// Treats the connection as one that the listener has accepted.
    virtual void take(Socket socket, const Route &route) = 0;
};

class PathFinder : public std::enable_shared_from_this<PathFinder> {
public:
    struct Found {
        Connection connection;
        Route route;
        std::optional<tls::LinkSecret> secret;
    };
    struct Callbacks {
        std::function<Result<std::unique_ptr<tls::Session>>()> session;
        std::function<void(Found)> found;
        /// All addresses have failed, and no other way is tried.
        std::function<void()> exhausted;
    };

    PathFinder(asio::io_context &io, PathServices &services, std::string congestion_control, wire::OpenLink how,
               Callbacks callbacks);

    void start();
    void on(const wire::Punch &order);
    void on(const wire::UseRelay &order);
    /// The link has come up. Only further lanes of this way are made from now on.
    void settle(wire::Way way);
    /// Makes a further lane.
    void dial(const SocketAddress &address);
    /// There are no callbacks after this.
    void close();

    /// True if some host has answered, and the handshake has not ended.
    bool shakes_hands() const { return !shaking_.empty(); }
    /// A connection that was found has failed.
    void note(std::string failure);
    /// All failures so far. `waited`: for those that have not answered.
    std::string why(Duration waited) const;

private:
    void advance();
    void offer_punch();
    void met(Socket socket, const Route &route);
    void greet(Socket socket, const Route &route);
    void greeted(Greeting &greeting, const Route &route, const std::string &why);
    void failed(std::string why);
    Meeting::Found meeting_callback();

    PathServices &services_;
    const std::string congestion_control_;
    const wire::OpenLink how_;
    Callbacks callbacks_;
    Sockets sockets_;
    asio::steady_timer timer_;
    Time began_;
    std::optional<Duration> dial_at_, punch_at_, relay_at_;  ///< since `began_`; empty: not any more
    std::deque<SocketAddress> untried_;
    std::vector<SocketAddress> unanswered_;
    std::vector<std::string> failures_;
    std::vector<std::pair<std::shared_ptr<Greeting>, SocketAddress>> shaking_;
    std::vector<SocketPtr> unused_;  ///< of meetings, on which the other end may begin a handshake
    std::shared_ptr<MappedPorts> ports_;
    std::shared_ptr<Meeting> punching_, relaying_;
    bool settled_ = false, closed_ = false;
};

}  // namespace pccl::peer
