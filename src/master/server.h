// The master as a service: sockets, clock and log around protocol::Master.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/address.h"
#include "base/fd.h"
#include "base/result.h"
#include "master/admission.h"
#include "protocol/master.h"

namespace pccl::master {

/// A relay in the master's process. Peers reach it at the master's port. Both functions return at once.
struct OwnRelay {
    std::function<void(Fd socket)> take;
    std::function<void(const wire::ToPeer &message)> order;
};

struct ServerOptions {
    SocketAddress listen;        ///< port 0: any free one. An unspecified IPv6 address accepts IPv4 connections, too
    bool both_families = false;  ///< 0.0.0.0 accepts IPv6 connections, too
    protocol::MasterOptions protocol;
    Security security;
    std::vector<HostPort> advertise;  ///< the addresses in the join string; none, an empty host or port 0: chosen
    std::string version;              ///< of the library, for the status
    std::string journal;              ///< "PATH" or "new:PATH", see journal.h; "": none, and the run ends with its master
    std::function<void(const std::string &content)> journal_changed;  ///< see pcclMasterConfig_t
    std::size_t max_output_bytes = std::size_t{64} << 20;  ///< output that may wait for one peer; beyond it, the peer is lost
    std::optional<OwnRelay> relay;
    std::size_t max_connections = 8192;  ///< with and without Hello together; fewer if the limit of open files is lower
};

/// Serves on the thread that calls run(). Several servers in one process are independent.
class Server {
public:
    /// Binds and listens; connections wait until run(). Raises this process's soft limit of open files to the hard one.
    /// Error: pcclMasterConnectionFailed with the address, the system's reason and the remedy; pcclInvalidArgument with the
    /// problem of the journal.
    static Result<std::unique_ptr<Server>> create(const ServerOptions &options);
    /// run() must have returned.
    ~Server();

    /// With the port that was bound.
    SocketAddress address() const;
    /// With the addresses at which peers reach this master; "" over plain TCP.
    const std::string &join_string() const;
    /// See Admission::reload(). Any thread; takes effect within a moment, and logs the outcome.
    void reload_certificates();

    /// The status of the run as text. Any thread, while run() serves; takes up to two seconds if the master is busy.
    Result<std::string> status(const wire::StatusRequest &request) const;

    /// Changes the run. Any thread, as status(). `token`: see Admission::admin(); nullopt: the program of this master does it.
    Status command(const std::optional<std::string> &token, const wire::RunCommand &command);

    /// Serves until interrupted, then closes all sockets and returns. Call it once.
    void run();
    /// Makes run() return, or return at once if it is called later. Any thread or signal handler, any number of times.
    void interrupt();
    /// Reports an event that only the owner of the server can see. run() returns when the master's life is over. Any thread.
    void report(protocol::LifeEvent event);
    /// False once the port has been handed to another master. Any thread.
    bool has_port() const;

private:
    class Service;
    explicit Server(std::unique_ptr<Service> service);
    std::unique_ptr<Service> service_;
};

}  // namespace pccl::master
