// Divides the bandwidth of a peer's access link (its uplink) among its links to other peers, while an operation sends much data
// over all of them. It does no I/O: the caller passes in numbers and times.
//
// Connections that compete get very unequal rates, some receivers are flooded, and the operation waits for the slowest
// connection. So each link uses one lane (TCP connection), and one Pacer learns the rate of all links together. Each link gets
// the share of that rate with which all links finish at the same time. Every receiver then gets an even stream from each sender.
//
// Two observations show that the access link is not the bottleneck. If no queue forms, the limit applies to each connection, and
// the links use more lanes. If a link stays far below its share, its own path is the bottleneck, and for a minute each link finds
// its own rate.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <span>

#include "base/ids.h"
#include "peer/link/pacer.h"

namespace pccl::peer {

/// Gives each link of a peer a rate limit and a number of lanes, so that all links finish an all-to-all transfer together.
class UplinkShares {
public:
    /// Only operations that send at least this many bytes over each link divide the uplink. A smaller operation ends before a
    /// rate limit matters, and starts faster with many lanes.
    static constexpr std::uint64_t kLeastBytes = std::uint64_t{512} << 10;

    /// Describes the current state of one link that competes for the uplink.
    struct Demand {
        PeerId to;
        Pacer::Sample sample;
        /// Counts the bytes, sent or not, that the receiver has yet to acknowledge. It is 0 while the link waits for something
        /// other than the network.
        std::uint64_t bytes_left = 0;
        /// Whether the link's round trip is longer than on the idle path, which shows that packets are queueing.
        bool has_queue = false;
    };
    /// Holds the number of lanes and the rate limit for one link. The limit is empty while the uplink's rate is not known.
    struct Share {
        std::size_t lanes = 1;
        std::optional<std::uint64_t> bytes_per_s;
    };

    /// Updates the shares. Call it every 25 ms with one Demand for each link that competes for the uplink, even if there are
    /// none. `round_trip` is the longest round-trip time among these links.
    void observe(Time now, Duration round_trip, std::span<const Demand> demands);
    /// Returns the number of lanes and the rate limit for the link to the peer `to`, or nullopt if each link must find its own
    /// rate.
    std::optional<Share> share_of(PeerId to) const;

private:
    /// Holds what is remembered about one link between calls of observe().
    struct Known {
        Demand demand;
        /// This is the link's share of the uplink's rate, or 0 if it has no share yet.
        std::uint64_t bytes_per_s = 0;
        /// At this time the link last had free space in its socket, or was last checked for falling behind its share.
        Time kept_up;
        /// The link's share has allowed it to send this many bytes since `kept_up`.
        double granted = 0;
        /// The link has delivered this many bytes since `kept_up`.
        std::uint64_t delivered = 0;
    };
    bool falls_behind(Known &link, const Demand &demand, Time now, Duration round_trip) const;
    void divide();

    std::map<PeerId, Known> links_;
    std::optional<Pacer> pacer_;
    /// Combines the samples of all links, as the input of the common pacer.
    Pacer::Sample sum_;
    std::size_t lanes_ = 1;
    /// This is the number of links over which the latest operation has sent.
    std::size_t partners_ = 1;
    int windows_without_queue_ = 0;
    /// The uplink's rate was measured while sending to these peers. They can have been the bottleneck, so the measurement
    /// restarts when most receivers are new.
    std::set<PeerId> measured_with_;
    Time now_;
    /// The common pacer last updated the uplink's rate at this time.
    Time measured_at_;
    /// Until this time each link finds its own rate, because one link has stayed far below its share.
    Time uneven_until_;
};

}  // namespace pccl::peer
