// The relays of a simulated run: their heartbeats to the master, and the nodes that they serve.
#pragma once

#include <algorithm>
#include <cstddef>
#include <deque>
#include <set>
#include <string>

#include "cluster.h"

namespace pccl::sim {

class Relays {
public:
    struct Relay {
        std::string name;
        std::string failure;                 ///< of an attempt that it does not serve
        bool frozen = false;                 ///< its process is stopped, and its kernel still acknowledges
        std::set<std::size_t> blocked = {};  ///< nodes whose firewall drops their packets to it

        bool serves(const Node &node) const { return !frozen && !blocked.contains(node.index); }
    };

    explicit Relays(Cluster &cluster) : cluster_(cluster) {}

    /// The number of a relay is its port.
    void add(const std::string &name) {
        Relay &relay = all_.emplace_back(Relay{name, "relay " + name + ": no answer"});
        const protocol::ConnId conn{Cluster::kFirstRelay + all_.size()};
        const SocketAddress address{{false, {198, 51, 100, 1}}, static_cast<std::uint16_t>(all_.size())};
        cluster_.feed_master(protocol::Connected{conn, address});
        cluster_.feed_master(protocol::Received{conn, wire::OfferRelay{wire::kMagic, wire::kVersion, address}});
        beat(relay, conn);
    }
    bool empty() const { return all_.empty(); }
    Relay &of(const wire::UseRelay &order) { return all_.at(order.relay.port - 1U); }
    Relay &named(const std::string &name) {
        return all_.at(static_cast<std::size_t>(std::ranges::find(all_, name, &Relay::name) - all_.begin()));
    }

private:
    void beat(const Relay &relay, protocol::ConnId conn) {
        cluster_.queue().after(std::chrono::seconds(1), [this, &relay, conn] {
            if (relay.frozen) return;
            cluster_.feed_master(protocol::Received{conn, wire::Heartbeat{}});
            beat(relay, conn);
        });
    }

    Cluster &cluster_;
    std::deque<Relay> all_;
};

}  // namespace pccl::sim
