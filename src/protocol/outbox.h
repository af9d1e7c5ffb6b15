// The master's control connections to its peers. All effects of a step pass through here, in the order of their decisions.
//
// Guarantee: a peer with a Replay gets every message, even if it has no connection at present. Other peers get none while they
// have no connection. Invariant: a connection belongs to at most one peer. Pure. The master's thread runs it.
#pragma once

#include <map>
#include <optional>
#include <string>

#include "protocol/master_io.h"
#include "protocol/replay.h"

namespace pccl::protocol {

class Outbox {
public:
    /// Appends all further effects to `effects`. It is null between two steps.
    void write_to(MasterEffects *effects) { effects_ = effects; }

    /// Adds a peer that has no connection yet.
    void add(PeerId id) { lines_.try_emplace(id); }
    /// Makes the connection that of the peer, which must have none.
    void attach(PeerId id, ConnId conn);
    /// The peer's connection has ended.
    void detach(PeerId id);
    /// Closes the peer's connection, if it has one.
    void hang_up(PeerId id, const std::string &why);
    /// Dismisses the peer if it has a connection, and forgets it.
    void remove(PeerId id, pcclResult_t code, const std::string &why);

    std::optional<PeerId> peer_at(ConnId conn) const;
    bool is_connected(PeerId id) const { return lines_.at(id).conn != ConnId{}; }
    /// Returns whether the peer exists, and will get a message that is sent now.
    bool is_reachable(PeerId id) const;
    /// The Replay is set if the peer can continue on another connection, as one behind a router can.
    std::optional<Replay<wire::ToPeer>> &replay_of(PeerId id) { return lines_.at(id).replay; }

    void send(PeerId id, wire::ToPeer message);
    template <class Peers> void send_to_all(const Peers &ids, const wire::ToPeer &message) {
        for (const PeerId id : ids)
            send(id, message);
    }
    /// Sends the messages of the peer's Replay again, after the peer has got a new connection.
    void repeat_unacknowledged(PeerId id);

    /// Sends to a connection that belongs to no peer.
    void send(ConnId conn, wire::ToPeer message) { effects_->emplace_back(SendToPeer{conn, std::move(message)}); }
    void close(ConnId conn, const std::string &why) { effects_->emplace_back(CloseConnection{conn, why}); }
    /// Sends Removed, and closes the connection.
    void dismiss(ConnId conn, pcclResult_t code, const std::string &why);

    void log(LogLevel level, std::string text, Event event = Event::none, PeerId about = {});

    void check_invariants() const;

private:
    struct Line {
        ConnId conn;  ///< It is 0 while the peer has no connection.
        std::optional<Replay<wire::ToPeer>> replay;
    };

    MasterEffects *effects_ = nullptr;
    std::map<PeerId, Line> lines_;
    std::map<ConnId, PeerId> by_conn_;
};

}  // namespace pccl::protocol
