// Makes the TCP connections of a link between two peers, up to the end of their handshakes. Only the I/O thread uses it.
//
// It tries three methods, the cheapest first: the other peer's addresses, a TCP simultaneous open (hole punching), and a relay.
// Each method starts shortly after the previous one, which keeps running. The handshake shows whether the right peer has
// answered. The link chooses one of the connections, and then calls settle().
#pragma once

#include <deque>
#include <optional>

#include "peer/link/approach.h"
#include "peer/link/connection.h"
#include "peer/link/dialling.h"
#include "peer/link/greeting.h"
#include "peer/link/punching.h"

namespace pccl::peer {

/// Gives the PathFinders of all links access to what they share: the master, the listener, and the ports for hole punching.
class PathServices {
public:
    virtual ~PathServices() = default;
    /// Sends a message to the master. The message is dropped if there is no connection to a master.
    virtual void tell_master(const wire::ToMaster &message) = 0;
    /// Fills in the missing parts of an address that the master has sent. An unspecified IP or a port of 0 becomes that of the
    /// master, and a link-local IP gets this host's IPv6 zone.
    virtual SocketAddress completed(SocketAddress address) const = 0;
    /// Returns the name, the addresses and the proxy by which this peer can reach the relay that `order` names.
    virtual Destination destination_of(const wire::UseRelay &order) const = 0;
    /// Returns the local and public ports for hole punching. Links that begin at about the same time get the same object.
    virtual std::shared_ptr<MappedPorts> mapped_ports() = 0;
    /// Takes over a punched or relayed connection, and handles it as if this peer's listener had accepted it.
    virtual void take(Socket socket, const Route &route) = 0;
};

/// Finds working TCP connections to one other peer: directly, by hole punching or through a relay.
class PathFinder : public std::enable_shared_from_this<PathFinder> {
public:
    /// Holds a connection whose handshake has succeeded. With TLS, `secret` lets further lanes of the link resume its session.
    struct Found {
        Connection connection;
        Route route;
        std::optional<tls::LinkSecret> secret;
    };
    struct Callbacks {
        std::function<Result<std::unique_ptr<tls::Session>>()> session;
        std::function<void(Found)> found;
        /// This callback is called when dialling the other peer has failed, and neither hole punching nor a relay will be tried.
        std::function<void()> exhausted;
    };

    PathFinder(asio::io_context &io, PathServices &services, std::string congestion_control, wire::OpenLink how,
               Callbacks callbacks);

    void start();
    /// Starts the hole punching that the master has arranged.
    void on(const wire::Punch &order);
    /// Starts connecting through the relay that the master has named.
    void on(const wire::UseRelay &order);
    /// Ends the search, because the link has been established by the method `way`. Only that method adds lanes from now on.
    void settle(wire::Way way);
    /// Opens a direct TCP connection to `address`. An established link calls this to add a lane.
    void dial(const SocketAddress &address);
    /// Cancels all connection attempts and handshakes. No callback is called afterwards.
    void close();

    /// Returns true if some host has accepted a connection whose handshake is still in progress.
    bool shakes_hands() const { return !shaking_.empty(); }
    /// Records why a connection has failed, so that why() reports it. The link calls this if a found connection fails later.
    void note(std::string failure);
    /// Returns a text for error messages that lists all failures so far. Addresses that have not answered are reported as silent
    /// for the time `waited`.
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
    /// Holds the master's instruction to open this link.
    const wire::OpenLink how_;
    Callbacks callbacks_;
    Sockets sockets_;
    asio::steady_timer timer_;
    Time began_;
    /// The next address is dialled at this time after `began_`. It is empty if no further address will be dialled.
    std::optional<Duration> dial_at_;
    /// The master is asked to arrange hole punching at this time after `began_`. It is empty if no request is planned any more.
    std::optional<Duration> punch_at_;
    /// The master is asked for a relay at this time after `began_`. It is empty if no request is planned any more.
    std::optional<Duration> relay_at_;
    std::deque<SocketAddress> untried_;
    std::vector<SocketAddress> unanswered_;
    std::vector<std::string> failures_;
    /// Lists the handshakes in progress, each with its remote address.
    std::vector<std::pair<std::shared_ptr<Greeting>, SocketAddress>> shaking_;
    /// Holds the punched or relayed connections on which this end waits for the other peer to begin a handshake.
    std::vector<SocketPtr> unused_;
    std::shared_ptr<MappedPorts> ports_;
    std::shared_ptr<Meeting> punching_;
    std::shared_ptr<Meeting> relaying_;
    bool settled_ = false;
    bool closed_ = false;
};

}  // namespace pccl::peer
