// The configuration of a communicator. It is read once, by the C interface.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "base/time.h"
#include "net/proxy.h"
#include "peer/link/compression_gate.h"
#include "peer/link/worker_choice.h"
#include "peer/memory/pinned_memory.h"
#include "tls/join_string.h"
#include "tls/record_kind.h"

namespace pccl::peer {

/// How a peer reaches its master, recognizes it, and proves its right to join.
struct Security {
    bool insecure = false;                ///< plain TCP
    std::optional<tls::JoinString> join;  ///< of the configuration or the environment
    /// The operator's own PKI: PEM files, read at each connection to the master. All three or none.
    std::string certificate_file, key_file, authority_file;
    Proxy proxy;            ///< for the master and relays, if the direct path fails
    std::string join_file;  ///< that has `join`, and is read again at each connection to the master
    /// The best records that lanes offer and accept.
    tls::RecordKind records = tls::RecordKind::aegis;
    friend bool operator==(const Security &, const Security &) = default;
};

struct Options {
    std::vector<HostPort> masters;  ///< addresses of the master, tried in turn; at least one
    GroupId group;
    std::uint32_t lanes = 0;         ///< connections per link; 0: chosen from the measured round trip
    std::uint64_t island = 0;        ///< peers with the same number join and leave together; 0: this peer is on its own
    std::uint32_t island_peers = 0;  ///< number of peers in the island
    std::uint64_t site = 0;          ///< hash of the name of this peer's site; 0: the master finds the site
    std::string name;                ///< in the run's status; "": that of the host
    std::string version;             ///< of the library, for the same
    std::string listen_host;         ///< "": all addresses, IPv4 and IPv6
    IpAddress preferred;             ///< as in protocol::PeerOptions
    std::uint16_t port_first = 48149;
    std::uint16_t port_last = 49172;  ///< inclusive: the first and 1023 more
    HostPort advertise;               ///< empty host: the address that the master sees; port 0: the listening port
    bool fixed_order = false;         ///< the master learns no rates from this peer's operations
    bool local_links = true;          ///< shared memory with peers of the same user on this host
    std::string congestion_control;   ///< of data connections; "": chosen by the round trip
    Compression compression = Compression::automatic;
    std::size_t pinned_bytes = PinnedMemory::kDefaultBytes;  ///< for data of devices
    std::string leave_file;      ///< while this file exists, this peer is asked to leave; "": there is none
    std::string trace_folder;    ///< where traces are written when a call has failed; "": they are not
    std::size_t io_threads = 1;  ///< at most, for all communicators of the process
    WorkerLimit workers;
    Security security;
    Duration connect_timeout = std::chrono::seconds(5);
    Duration master_limit = std::chrono::minutes(10);  ///< how long to wait for an absent master that may come back
};

}  // namespace pccl::peer
