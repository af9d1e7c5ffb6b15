// See candidates.h.
#include "protocol/candidates.h"

#include <algorithm>
#include <cstring>

namespace pccl::protocol {
namespace {

/// Most links between public hosts are up after this time, so that the other end need not dial. As in RFC 8305, section 5.
constexpr std::uint32_t kCallBackAfterMs = 250;
constexpr std::uint32_t kPunchAfterMs = 500;
/// Between two hosts behind routers, only a path inside one network comes first.
constexpr std::uint32_t kPunchHiddenAfterMs = 150;

bool is_advertised(const Location &peer) { return !peer.advertised.ip.unspecified() || peer.advertised.port != peer.reach.port; }

bool is_public(const Location &peer) {
    if (!peer.seen.loopback()) return !peer.hidden() && !peer.seen.is_private();
    return std::ranges::any_of(peer.reach.interfaces, [](const IpAddress &ip) { return !ip.v6 && !ip.is_private(); });
}

/// True if `test` holds for the address and the network of one of the peer's interfaces.
template <class Test> bool any_interface(const Location &peer, Test test) {
    const wire::Reach &reach = peer.reach;
    for (std::size_t i = 0; i < std::min(reach.interfaces.size(), reach.networks.size()); ++i) {
        wire::Network network = reach.networks[i];
        network.tunnel = network.tunnel || reach.interfaces[i].is_shared_space();
        if (test(reach.interfaces[i], network)) return true;
    }
    return false;
}

/// VPNs such as Tailscale give each host a single address of the shared space, and a route to all of it.
bool is_in_network_of(const Location &peer, const IpAddress &ip) {
    return any_interface(peer, [&](const IpAddress &own, wire::Network network) {
        return ip.shares_prefix(own, network.bits) || (own.is_shared_space() && ip.is_shared_space());
    });
}

bool may_dial(const Location &from, const IpAddress &ip) {
    return !ip.is_private() || !is_public(from) || is_in_network_of(from, ip);
}

/// Such a peer has a route to the private addresses from which the master sees others.
bool is_at_masters_site(const Location &peer) { return peer.reach.to_master == wire::MasterWay::private_address; }

/// Providers give the hosts of a private network single addresses, or small subnets with routes between them.
bool may_dial(const Location &from, const Location &to, const IpAddress &ip) {
    const auto is_near = [&](const IpAddress &own, wire::Network) { return ip.shares_prefix(own, ip.v6 ? 48 : 16); };
    return may_dial(from, ip) || from.seen == to.seen || (is_public(to) && any_interface(from, is_near)) ||
           (ip == to.seen && is_at_masters_site(from));
}

bool has_address(const Location &peer, const IpAddress &ip) {
    return std::ranges::find(peer.reach.interfaces, ip) != peer.reach.interfaces.end();
}

bool is_tunnelled(const Location &peer) {
    return any_interface(peer,
                         [&](const IpAddress &ip, wire::Network network) { return network.tunnel && ip == peer.reach.local; });
}

/// For example through `ssh -L`.
bool is_forwarded(const Location &peer) { return is_advertised(peer) || peer.seen.loopback(); }

bool is_proxied(const Location &peer) { return peer.reach.to_master == wire::MasterWay::proxy; }

bool can_punch(const Location &peer) { return !peer.seen.loopback() && !is_proxied(peer); }

}  // namespace

IpAddress Location::host() const { return hidden() ? machine() : address().ip; }

IpAddress Location::machine() const {
    if (!hidden() && !seen.loopback()) return seen;
    IpAddress made{.v6 = true};
    std::memcpy(made.octets.data(), &reach.host, sizeof reach.host);
    return made;
}

std::optional<IpAddress> lan_address(const Location &from, const Location &to) {
    if (is_advertised(from) || is_advertised(to) || from.reach.host == to.reach.host) return std::nullopt;
    std::optional<IpAddress> found;
    any_interface(to, [&](const IpAddress &ip, wire::Network theirs) {
        const auto is_shared = [&](const IpAddress &own, wire::Network network) {
            return !network.tunnel && own != from.reach.local && ip.shares_prefix(own, network.bits);
        };
        if (!theirs.tunnel && ip != to.reach.local && !has_address(from, ip) && any_interface(from, is_shared)) found = ip;
        return found.has_value();
    });
    return found;
}

bool has_spare_lan(const Location &from, const Location &to) {
    return !is_tunnelled(from) && !is_tunnelled(to) && lan_address(from, to);
}

void describe_path(const Location &from, const Location &to, wire::OpenLink &link, bool spare_lan) {
    link.address = to.address();
    if (from.reach.host == to.reach.host || from.reach.host == 0 || to.reach.host == 0) return;

    std::vector<SocketAddress> all;
    const auto add = [&](const SocketAddress &address) {
        const bool may = address.ip == to.advertised.ip || may_dial(from, to, address.ip);
        if (may && !address.ip.loopback() && std::ranges::find(all, address) == all.end()) all.push_back(address);
    };
    if (const auto lan = lan_address(from, to); lan && (spare_lan || !has_spare_lan(from, to))) add({*lan, to.reach.port});
    // The user has chosen a network, by the advertised address or by that of the master.
    if (is_advertised(to) || !to.hidden()) add(to.address());
    if (to.advertised.ip.loopback() && from.seen.loopback()) all.push_back(to.advertised);
    wire::Search &search = link.search;
    search.preferred = !all.empty();
    for (const IpAddress &ip : to.reach.interfaces) {
        if (!has_address(from, ip)) add({ip, to.reach.port});  // both hosts can have a bridge for containers with one address
    }
    if (!is_proxied(to)) add({to.seen, to.advertised.port});
    if (to.reach.beside_master || all.empty()) all.push_back({{}, to.reach.port});
    link.address = all.front();
    search.more.assign(all.begin() + 1, all.end());

    search.both = true;
    search.forwarded = is_forwarded(from) || is_forwarded(to);
    search.dial_after_ms = link.dial || from.hidden() ? 0 : kCallBackAfterMs;
    if (from.seen.v6 == to.seen.v6 && can_punch(from) && can_punch(to) && may_dial(from, to, to.seen) &&
        may_dial(to, from, from.seen))
        search.punch_after_ms = from.hidden() && to.hidden() ? kPunchHiddenAfterMs : kPunchAfterMs;
}

void describe_relay(const Location &from, const wire::OfferRelay &relay, const IpAddress &seen, wire::UseRelay &order) {
    std::vector<SocketAddress> all;
    const auto add = [&](const IpAddress &ip) {
        const SocketAddress address{ip, relay.advertised.port};
        if (std::ranges::find(all, address) == all.end()) all.push_back(address);
    };
    order.name = relay.name;
    if (const IpAddress &advertised = relay.advertised.ip; !advertised.unspecified()) {
        // A name can mean a private address at the relay's own site.
        const bool is_usable = relay.name.empty() || (!advertised.loopback() && may_dial(from, advertised));
        add(is_usable ? advertised : seen.loopback() || seen.is_private() ? IpAddress{} : seen);
    } else {
        if (!seen.loopback() && (may_dial(from, seen) || is_at_masters_site(from))) add(seen);
        // It can be on the master's machine, or behind the master's router.
        if (seen.loopback() || seen.is_private()) add({});
        for (const IpAddress &ip : relay.interfaces) {
            if (!ip.loopback() && (!ip.is_private() || (is_in_network_of(from, ip) && !has_address(from, ip)))) add(ip);
        }
    }
    order.relay = all.front();
    order.more.assign(all.begin() + 1, all.end());
}

}  // namespace pccl::protocol
