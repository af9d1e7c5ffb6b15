// The relays that have offered themselves to the master, and the choice of one for a pair of peers.
//
// Guarantee: a relay that is silent for the heartbeat timeout is dropped, unless it is the master's own. Pure. The master's
// thread runs it.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "protocol/candidates.h"
#include "protocol/link_book.h"
#include "protocol/outbox.h"

namespace pccl::protocol {

class RelayPool {
public:
    static constexpr std::size_t kMost = 64;

    RelayPool(const MasterOptions &options, Outbox &outbox) : options_(options), outbox_(outbox) {}

    /// Accepts the offer. `seen` is the address from which the connection has come.
    void add(Time now, ConnId conn, const wire::OfferRelay &offer, const IpAddress &seen);
    /// A message has arrived on the connection. A connection that is not a relay's is ignored.
    void hear(Time now, ConnId conn);
    /// The relay can have lost only the master, so its links stay for as long as their ends hear each other.
    void lose(ConnId conn, const std::string &why);
    /// Sends a heartbeat to each relay, or drops it if it is silent.
    void watch(Time now);
    /// Makes all relays close the links of a peer that is gone.
    void close_links_of(PeerId id);

    bool contains(ConnId conn) const { return relays_.contains(conn); }
    bool empty() const { return relays_.empty(); }
    bool is_full() const { return relays_.size() >= kMost; }
    PathMemory::Relays numbers() const;
    /// Returns the addresses for the status of the run.
    std::vector<std::string> addresses() const;

    /// Prefers a relay that has not failed for this pair, then one that has not failed for either peer, then the one with the
    /// fewest links. The pool must not be empty.
    ConnId choose(const LinkBook &links, const LinkBook::Pair &pair) const;
    /// Fills in how a peer at `from` reaches the relay.
    void describe(ConnId conn, const Location &from, wire::UseRelay &use) const;

private:
    struct Relay {
        SocketAddress address;  ///< It is only shown to people.
        Time last_heard;
        wire::OfferRelay offer;
        IpAddress seen;
    };

    std::string name_of(ConnId conn) const;

    const MasterOptions &options_;
    Outbox &outbox_;
    std::map<ConnId, Relay> relays_;
};

}  // namespace pccl::protocol
