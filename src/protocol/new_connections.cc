// See new_connections.h.
#include "protocol/new_connections.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

constexpr std::size_t kRefusalsKept = 256;

}  // namespace

void NewConnections::add(ConnId conn, const SocketAddress &from, Time deadline) {
    remove(conn);
    connections_[conn] = {from, deadline};
    deadlines_.emplace(deadline, conn);
}

void NewConnections::remove(ConnId conn) {
    if (const auto node = connections_.extract(conn)) deadlines_.erase({node.mapped().deadline, conn});
}

std::optional<Time> NewConnections::next_deadline() const {
    return deadlines_.empty() ? std::nullopt : std::optional(deadlines_.begin()->first);
}

void NewConnections::postpone(ConnId conn, const wire::Hello &hello, Time deadline) {
    const SocketAddress from = connections_.at(conn).from;
    add(conn, from, deadline);
    postponed_.emplace_back(conn, hello);
}

bool NewConnections::is_postponed(ConnId conn) const {
    return std::ranges::any_of(postponed_, [&](const auto &entry) { return entry.first == conn; });
}

void NewConnections::send_heartbeats_to_postponed() {
    for (const auto &[conn, hello] : postponed_) {
        if (contains(conn)) outbox_.send(conn, wire::Heartbeat{});
    }
}

void NewConnections::refuse(Time now, ConnId conn, pcclResult_t code, const std::string &why, LogLevel level) {
    const std::string who = contains(conn) ? pccl::to_string(connections_.at(conn).from) + ": " : "";
    outbox_.log(log_quota_.admit(now) ? level : LogLevel::debug, "connection refused: " + who + why, Event::refused);
    remove(conn);
    outbox_.dismiss(conn, code, why);
}

void NewConnections::refuse_overdue(Time now) {
    while (!deadlines_.empty() && deadlines_.begin()->first <= now)
        refuse(now, deadlines_.begin()->second, pcclMasterConnectionFailed, "no Hello in time");
    if (const auto more = log_quota_.take_unlogged(now))
        outbox_.log(LogLevel::warn, std::to_string(more) + " more connections were refused in the last minutes", Event::refused);
}

bool NewConnections::refuse_if_incompatible(Time now, ConnId conn, std::uint32_t magic, std::uint16_t version) {
    if (magic == wire::kMagic && version == wire::kVersion) return false;
    refuse(now, conn, pcclInvalidUsage,
           magic != wire::kMagic ? "not a PCCL peer"
                                 : "the master uses protocol version " + std::to_string(wire::kVersion) +
                                       " and the peer version " + std::to_string(version) + "; use one release everywhere");
    return true;
}

void NewConnections::turn_to_later_master(Time now, ConnId conn, PeerId peer) {
    outbox_.log(log_quota_.admit(now) ? LogLevel::warn : LogLevel::debug,
                to_string(peer) + " has followed a later master of this run; this one no longer leads it", Event::refused);
    remove(conn);
    outbox_.close(conn, "another master leads the run");
}

void NewConnections::remember_refusal(PeerId id, const Secret &secret, const std::string &why) {
    if (refusals_.size() == kRefusalsKept) refusals_.erase(refusals_.begin());
    refusals_[id] = {secret, why};
}

bool NewConnections::refuse_again(Time now, ConnId conn, PeerId id, const Secret &secret) {
    const auto found = refusals_.find(id);
    if (found == refusals_.end() || secret != found->second.secret) return false;
    refuse(now, conn, pcclInvalidUsage, found->second.why);
    return true;
}

}  // namespace pccl::protocol
