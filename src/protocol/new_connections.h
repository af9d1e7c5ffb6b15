// The master's control connections that belong to no peer or relay yet, and their refusal.
//
// Guarantee: each such connection is refused at its deadline, and a flood of them cannot fill the log. Pure. The master's thread
// runs it.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/log_quota.h"
#include "protocol/outbox.h"

namespace pccl::protocol {

class NewConnections {
public:
    using Postponed = std::vector<std::pair<ConnId, wire::Hello>>;

    explicit NewConnections(Outbox &outbox) : outbox_(outbox) {}

    void add(ConnId conn, const SocketAddress &from, Time deadline);
    /// The connection has ended, or belongs to a peer or a relay now. An unknown one is ignored.
    void remove(ConnId conn);
    bool contains(ConnId conn) const { return connections_.contains(conn); }
    /// Returns the address from which the connection has come.
    const IpAddress &origin_of(ConnId conn) const { return connections_.at(conn).from.ip; }
    std::optional<Time> next_deadline() const;

    /// Keeps the Hello of a newcomer while the master recovers, and gives its connection a later deadline.
    void postpone(ConnId conn, const wire::Hello &hello, Time deadline);
    bool is_postponed(ConnId conn) const;
    void send_heartbeats_to_postponed();
    /// The result includes connections that have ended meanwhile.
    Postponed take_postponed() { return std::exchange(postponed_, {}); }

    void refuse(Time now, ConnId conn, pcclResult_t code, const std::string &why, LogLevel level = LogLevel::warn);
    void refuse_overdue(Time now);
    /// Returns whether it has refused the connection, because its first message is of another protocol or version.
    bool refuse_if_incompatible(Time now, ConnId conn, std::uint32_t magic, std::uint16_t version);
    /// Closes the connection of a peer that has followed a later master. The peer gets no Removed, so it looks for that master.
    void turn_to_later_master(Time now, ConnId conn, PeerId peer);

    /// The path of a slow newcomer is full, so it can miss its refusal and connect again. This keeps the reason for that case.
    void remember_refusal(PeerId id, const Secret &secret, const std::string &why);
    /// Returns whether it has repeated a refusal that remember_refusal() has kept.
    bool refuse_again(Time now, ConnId conn, PeerId id, const Secret &secret);

private:
    struct Connection {
        SocketAddress from;
        Time deadline;
    };
    struct Refusal {
        Secret secret{};
        std::string why;
    };

    Outbox &outbox_;
    std::map<ConnId, Connection> connections_;
    std::set<std::pair<Time, ConnId>> deadlines_;  ///< It has one entry for each connection.
    Postponed postponed_;
    LogQuota log_quota_;
    std::map<PeerId, Refusal> refusals_;
};

}  // namespace pccl::protocol
