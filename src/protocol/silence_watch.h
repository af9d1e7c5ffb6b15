// Times the heartbeats between the master and its peers, and finds the peers that have been silent for too long.
//
// Guarantee: a time in which the master itself could not receive does not count as the silence of a peer, and the limit grows in
// a large run whose heartbeats all come late. Pure. The master's thread runs it.
#pragma once

#include <map>
#include <optional>
#include <vector>

#include "protocol/master_io.h"

namespace pccl::protocol {

class SilenceWatch {
public:
    explicit SilenceWatch(const MasterOptions &options) : options_(options) {}

    /// Adds a peer from which nothing has arrived yet.
    void add(PeerId id) { peers_.try_emplace(id); }
    void remove(PeerId id) { peers_.erase(id); }
    /// The peer has a new connection, on which it has sent this part of its Hello.
    void on_connection(Time now, PeerId id, const wire::FixedGroup &fixed);
    void set_last_heard(PeerId id, Time at) { peers_.at(id).last_heard = at; }
    void on_heartbeat(Time now, PeerId id, const wire::Heartbeat &heartbeat);
    /// The connection of a peer behind a router has ended. Unless the peer has announced that, it has a short time to come back.
    void await_return(Time now, PeerId id);
    /// This process could not receive for this time, so its peers were not silent.
    void excuse(Time now, Duration time);

    Time next_heartbeat() const { return next_heartbeat_; }
    /// Returns whether the master must send its heartbeats now. If so, the next interval begins.
    bool take_heartbeat(Time now);
    /// Returns the times that a heartbeat to the peer carries.
    wire::Heartbeat heartbeat_for(Time now, PeerId id) const;

    /// No peer can exceed its limit before this time.
    Time next_look() const { return next_look_; }
    void look_at(Time at) { next_look_ = at; }
    /// Returns the peers that the caller must remove, and sets the time of the next look.
    std::vector<PeerId> find_silent(Time now);

    /// Returns when bytes last arrived from the peer.
    Time last_heard(PeerId id) const { return peers_.at(id).last_heard; }
    Time last_heartbeat(PeerId id) const { return peers_.at(id).clock_arrived; }
    /// Returns whether the peer has announced the end of its connection.
    bool reconnects(PeerId id) const { return peers_.at(id).reconnects; }
    /// Returns the timeout that the peer is told.
    Duration timeout_of(PeerId id) const { return peers_.at(id).own_timeout.value_or(options_.heartbeat_timeout); }
    /// Returns the silence after which the peer is removed.
    Duration limit_of(PeerId id) const;

private:
    struct Watched {
        std::optional<Duration> own_timeout;  ///< Only a rank of a fixed group can have one.
        Time last_heard;
        bool reconnects = false;
        std::optional<Time> returns_by;  ///< It is set while the peer has a short time to replace a broken connection.
        std::uint64_t clock_us = 0;      ///< The peer's last heartbeat carried this time.
        Time clock_arrived;
    };

    Time lost_at(PeerId id) const;

    const MasterOptions &options_;
    std::map<PeerId, Watched> peers_;
    Duration average_delay_{};  ///< Heartbeats are this late. It is measured only in a large run.
    Time next_heartbeat_;
    Time next_look_;
};

}  // namespace pccl::protocol
