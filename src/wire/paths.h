// The messages with which peers find a path to each other and change it. They are part of ToMaster and ToPeer (messages.h).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "wire/codec.h"
#include "wire/limits.h"

namespace pccl::wire {

/// How a link was made.
enum class Way : std::uint8_t {
    direct = 0,  ///< one end has dialled the other
    memory,      ///< through shared memory
    punched,     ///< by a simultaneous open of both ends, through their routers
    relayed,
};
template <> struct EnumLimit<Way> { static constexpr unsigned value = 4; };
constexpr const char *name_of(Way way) {
    constexpr std::array kNames{"direct", "memory", "punched", "relayed"};
    return kNames.at(static_cast<std::size_t>(way));
}

/// The form in which the bytes of a link travel.
enum class Records : std::uint8_t {
    plain = 0,  ///< over TCP without encryption
    memory,     ///< through shared memory
    tls,
    aegis,
};
template <> struct EnumLimit<Records> { static constexpr unsigned value = 4; };
constexpr const char *name_of(Records records) {
    constexpr std::array kNames{"plain", "memory", "tls", "aegis"};
    return kNames.at(static_cast<std::size_t>(records));
}
/// Returns the name for a log.
constexpr const char *text_of(Records records) {
    constexpr std::array kTexts{"plain TCP", "shared memory", "TLS records", "AEGIS records"};
    return kTexts.at(static_cast<std::size_t>(records));
}

/// What the failure of a link shows about its path.
enum class PathFault : std::uint8_t {
    none = 0,       ///< nothing: the connection was refused, reset or closed
    silent,         ///< the other peer has stopped answering
    large_packets,  ///< the handshake has passed, and the proof (Search::proves) has not
};
template <> struct EnumLimit<PathFault> { static constexpr unsigned value = 3; };

/// How a peer reaches the master.
enum class MasterWay : std::uint8_t { public_address = 0, proxy, private_address };
template <> struct EnumLimit<MasterWay> { static constexpr unsigned value = 3; };

/// An attempt with this bit in its number is a trial: it shows whether a relayed pair has a direct path now, and carries no data.
inline constexpr std::uint32_t kTrial = 1U << 31U;
constexpr bool is_trial(std::uint32_t attempt) { return (attempt & kTrial) != 0; }

/// The network of an interface.
struct Network {
    std::uint8_t bits = 0;  ///< of its prefix
    bool tunnel = false;    ///< a VPN, for example
};
template <class V> void visit(V &v, Network &m) { v(m.bits, m.tunnel); }

/// The facts about its own addresses that a peer knows.
struct Reach {
    std::uint64_t host = 0;              ///< equal for processes that share their network interfaces; 0: not known
    std::uint16_t port = 0;              ///< of the listener
    IpAddress local;                     ///< of the connection to the master
    bool beside_master = false;          ///< the master runs on this host
    std::vector<IpAddress> interfaces;   ///< on which it listens, without loopback and link-local addresses
    std::vector<Network> networks = {};  ///< of `interfaces`
    MasterWay to_master = MasterWay::public_address;
};
template <class V> void visit(V &v, Reach &m) {
    v(m.host, m.port, m.local, m.beside_master, bounded(m.interfaces, kMaxInterfaces), bounded(m.networks, kMaxInterfaces),
      m.to_master);
}

/// The part of an OpenLink for peers on different hosts. An unspecified ip means that of the master.
struct Search {
    bool both = false;                 ///< both ends dial, and the end with `dial` chooses among the connections
    bool preferred = false;            ///< the first address has a head start
    std::vector<SocketAddress> more;   ///< further addresses, the nearest first
    std::uint32_t dial_after_ms = 0;   ///< before the first address is dialled
    std::uint32_t punch_after_ms = 0;  ///< before PunchOffer; 0: a simultaneous open cannot work
    std::uint32_t limit_ms = 0;        ///< the attempt ends after this time at the latest; 0: as the peer's settings say
    bool forwarded = false;       ///< a program can stand between the ends, as a relay does: its acknowledgements prove nothing
    bool proves = false;          ///< the first link_hello and its answer are padded to kProofBytes
    bool small_segments = false;  ///< TCP segments have at most kSmallSegmentBytes
    bool only_relay = false;      ///< no address is dialled; UseRelay follows
};
template <class V> void visit(V &v, Search &m) {
    v(m.both, m.preferred, bounded(m.more, kMaxCandidates), m.dial_after_ms, m.punch_after_ms, m.limit_ms, m.forwarded, m.proves,
      m.small_segments, m.only_relay);
}

/// To the master: the sender is ready for a simultaneous open.
struct PunchOffer {
    PeerId other;
    std::uint32_t attempt = 0;
    std::array<std::uint16_t, kPunchPorts> ports{};  ///< outside its routers
    std::uint32_t round_trip_us = 0;                 ///< to the master
};
template <class V> void visit_ports(V &v, std::array<std::uint16_t, kPunchPorts> &ports) {
    for (std::uint16_t &port : ports)
        v(port);
}
template <class V> void visit(V &v, PunchOffer &m) {
    v(m.other, m.attempt);
    visit_ports(v, m.ports);
    v(m.round_trip_us);
}

/// To a peer: connect to these ports after `delay_us`. The other end does the same at that moment.
struct Punch {
    PeerId other;
    std::uint32_t attempt = 0;
    IpAddress ip;
    std::array<std::uint16_t, kPunchPorts> ports{};
    std::uint32_t delay_us = 0;
    std::uint32_t round_trip_us = 0;  ///< between the ends by way of the master
};
template <class V> void visit(V &v, Punch &m) {
    v(m.other, m.attempt, m.ip);
    visit_ports(v, m.ports);
    v(m.delay_us, m.round_trip_us);
}

/// To the master: no direct path has been found so far.
struct NeedRelay {
    PeerId other;
    std::uint32_t attempt = 0;
};
template <class V> void visit(V &v, NeedRelay &m) { v(m.other, m.attempt); }

/// To a peer: meet the other end at this relay.
struct UseRelay {
    PeerId other;
    std::uint32_t attempt = 0;
    SocketAddress relay;  ///< an unspecified ip, or port 0, means that of the master
    std::uint64_t permit = 0;
    Secret key{};                          ///< of this end
    std::vector<SocketAddress> more = {};  ///< further addresses of the relay
    std::string name = {};                 ///< its host name, which each peer resolves; the port is that of `relay`
};
template <class V> void visit(V &v, UseRelay &m) {
    v(m.other, m.attempt, m.relay, m.permit, m.key, bounded(m.more, kMaxCandidates), bounded(m.name, kMaxHostName));
}

/// The first message of a relay. The master answers with RelayAccepted.
struct OfferRelay {
    std::uint32_t magic = 0;  ///< as in Hello
    std::uint16_t version = 0;
    SocketAddress advertised;                ///< unspecified ip: the address that the master sees
    std::string name = {};                   ///< from which the relay has resolved `advertised`
    std::vector<IpAddress> interfaces = {};  ///< on which it listens, unless it advertises an address
};
template <class V> void visit(V &v, OfferRelay &m) {
    v(m.magic, m.version, m.advertised, bounded(m.name, kMaxHostName), bounded(m.interfaces, kMaxInterfaces));
}

struct RelayAccepted {
    std::uint32_t heartbeat_interval_ms = 0;
};
template <class V> void visit(V &v, RelayAccepted &m) { v(m.heartbeat_interval_ms); }

/// To a relay: join the connections that prove these two keys. `first` is the end with OpenLink::dial.
struct Permit {
    std::uint64_t number = 0;
    PeerId first, second;
    Secret first_key{}, second_key{};
};
template <class V> void visit(V &v, Permit &m) { v(m.number, m.first, m.second, m.first_key, m.second_key); }

/// To the master: the highest rate that the sender's calls have reached on its link to `to`. A sender that names itself
/// withdraws all its rates, because it wants a fixed order from now on.
struct LinkRate {
    PeerId to;
    std::uint32_t kbit_per_s = 0;
    /// Frames have waited for the link for a long time, so the rate is no mere lower bound.
    bool is_limit = false;
};
template <class V> void visit(V &v, LinkRate &m) { v(m.to, m.kbit_per_s, m.is_limit); }

/// To the members of a group: start no further operation, because the master wants to change the view between two of them.
struct Pause {
    std::uint64_t pause = 0;  ///< 0: continue
};
template <class V> void visit(V &v, Pause &m) { v(m.pause); }

/// The answer to Pause. Sent again when a field changes.
struct Paused {
    std::uint64_t pause = 0;
    std::uint64_t begun = 0;  ///< digest of the operations that the sender has started; 0: the sender has continued
    bool idle = false;        ///< all of them have ended
};
template <class V> void visit(V &v, Paused &m) { v(m.pause, m.begun, m.idle); }

}  // namespace pccl::wire
