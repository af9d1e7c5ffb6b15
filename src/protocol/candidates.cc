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

}  // namespace

IpAddress Location::host() const {
    if (!hidden()) return address().ip;
    IpAddress made{.v6 = true};
    std::memcpy(made.octets.data(), &reach.host, sizeof reach.host);
    return made;
}

void describe_path(const Location &from, const Location &to, wire::OpenLink &link) {
    link.address = to.address();
    if (from.reach.host == to.reach.host || from.reach.host == 0 || to.reach.host == 0) return;

    std::vector<SocketAddress> all;
    const auto add = [&](const SocketAddress &address) {
        if (!address.ip.loopback() && std::ranges::find(all, address) == all.end()) all.push_back(address);
    };
    // The user has chosen a network, by the advertised address or by that of the master.
    if (is_advertised(to) || !to.hidden()) add(to.address());
    if (to.advertised.ip.loopback() && from.seen.loopback()) all.push_back(to.advertised);
    wire::Search &search = link.search;
    search.preferred = !all.empty();
    for (const IpAddress &ip : to.reach.interfaces) {
        // Both hosts can have a bridge for containers with the same address.
        if (std::ranges::find(from.reach.interfaces, ip) == from.reach.interfaces.end()) add({ip, to.reach.port});
    }
    add({to.seen, to.advertised.port});
    if (to.reach.beside_master || all.empty()) add({{}, to.reach.port});
    link.address = all.front();
    search.more.assign(all.begin() + 1, all.end());

    search.both = true;
    search.dial_after_ms = link.dial || from.hidden() ? 0 : kCallBackAfterMs;
    if (from.seen.v6 == to.seen.v6 && !from.seen.loopback() && !to.seen.loopback())
        search.punch_after_ms = from.hidden() && to.hidden() ? kPunchHiddenAfterMs : kPunchAfterMs;
}

}  // namespace pccl::protocol
