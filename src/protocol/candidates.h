// The addresses at which one peer tries to reach another, and the order of the attempts.
//
// Guarantee: a peer on another host gets no loopback address, unless the user has advertised it and that peer reaches the master
// through a tunnel as well. A public host gets no private address of another site: providers report such packets as a scan. Pure.
#pragma once

#include <optional>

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
    /// As host(), but it also tells hosts apart that reach the master through tunnels to its loopback address.
    IpAddress machine() const;
};

/// The address of `to` in a LAN of both, other than the network through which they reach the master.
std::optional<IpAddress> lan_address(const Location &from, const Location &to);
/// True if describe_path() gives that address a head start only on request.
bool has_spare_lan(const Location &from, const Location &to);

/// Fills in `address` and `search` of the OpenLink that `from` receives. `dial` must be set. `spare_lan`: see has_spare_lan().
void describe_path(const Location &from, const Location &to, wire::OpenLink &link, bool spare_lan = false);

/// Fills in the addresses of the UseRelay that `from` receives. `seen`: the address of the relay's connection to the master.
void describe_relay(const Location &from, const wire::OfferRelay &relay, const IpAddress &seen, wire::UseRelay &order);

}  // namespace pccl::protocol
