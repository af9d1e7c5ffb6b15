// See outbox.h.
#include "protocol/outbox.h"

#include "base/assert.h"

namespace pccl::protocol {
namespace {

/// A master admits a newcomer in less than this time.
constexpr std::size_t kJoinMs = 5;

}  // namespace

void Outbox::attach(PeerId id, ConnId conn) {
    lines_.at(id).conn = conn;
    by_conn_[conn] = id;
}

void Outbox::detach(PeerId id) { by_conn_.erase(std::exchange(lines_.at(id).conn, {})); }

void Outbox::hang_up(PeerId id, const std::string &why) {
    if (is_connected(id)) close(lines_.at(id).conn, why);
    detach(id);
}

void Outbox::remove(PeerId id, pcclResult_t code, const std::string &why) {
    if (is_connected(id)) dismiss(lines_.at(id).conn, code, why);
    detach(id);
    lines_.erase(id);
}

std::optional<PeerId> Outbox::peer_at(ConnId conn) const {
    const auto found = by_conn_.find(conn);
    return found == by_conn_.end() ? std::nullopt : std::optional(found->second);
}

bool Outbox::is_reachable(PeerId id) const {
    const auto found = lines_.find(id);
    return found != lines_.end() && (found->second.conn != ConnId{} || found->second.replay);
}

void Outbox::send(PeerId id, wire::ToPeer message) {
    Line &line = lines_.at(id);
    if (line.replay) line.replay->note_sent(message);
    if (line.conn != ConnId{}) send(line.conn, std::move(message));
}

void Outbox::repeat_unacknowledged(PeerId id) {
    const Line &line = lines_.at(id);
    for (const wire::ToPeer &message : line.replay->unacknowledged())
        send(line.conn, message);
}

void Outbox::dismiss(ConnId conn, pcclResult_t code, const std::string &why) {
    // Peers that are removed together join again over this time, and not at once.
    const auto pause_ms = static_cast<std::uint32_t>(lines_.size() > kLargeRun ? lines_.size() * kJoinMs : 0);
    send(conn, wire::Removed{code, why, pause_ms});
    close(conn, why);
}

void Outbox::log(LogLevel level, std::string text, Event event, PeerId about) {
    effects_->emplace_back(Log{level, std::move(text), event, about});
}

void Outbox::check_invariants() const {
    for (const auto &[id, line] : lines_)
        PCCL_ASSERT(line.conn == ConnId{} || peer_at(line.conn) == id);
    for (const auto &[conn, id] : by_conn_)
        PCCL_ASSERT(lines_.contains(id) && lines_.at(id).conn == conn);
}

}  // namespace pccl::protocol
