// The addresses at which one peer tries to reach another, and the order of the attempts.
//
// Guarantee: a peer on another host gets no loopback address, unless the user has advertised it and that peer reaches the master
// through a tunnel as well. Pure.
#pragma once

#include "base/address.h"
#include "wire/messages.h"

namespace pccl::protocol {

struct Location {
    SocketAddress advertised;  ///< as in wire::Hello
    IpAddress seen;            ///< by the master
    wire::Reach reach;

    /// The advertised address, completed with the one that the master sees.
    SocketAddress address() const { return {advertised.ip.unspecified() ? seen : advertised.ip, advertised.port}; }
    /// A router translates its address.
    bool hidden() const { return reach.host != 0 && !seen.loopback() && seen != reach.local; }
    /// Equal for the peers of one host. The hosts behind a router share their address, so theirs is made from Reach::host.
    IpAddress host() const;
};

/// Fills in `address` and `search` of the OpenLink that `from` receives. `dial` must be set.
void describe_path(const Location &from, const Location &to, wire::OpenLink &link);

}  // namespace pccl::protocol
