// See lane_watch.h.
#include "peer/link/lane_watch.h"

#include <algorithm>
#include <utility>

#include "system/tcp_tuning.h"

namespace pccl::peer {

namespace {

constexpr Duration kCloseOffAfter = std::chrono::seconds(1);
constexpr int kHeartbeatsPerLimit = 10;
/// The sender needs two looks to find that a lane is idle, and the receiver one to find the heartbeat.
constexpr Duration kLateHeartbeat = std::chrono::milliseconds(750);
constexpr Duration kSuspectStall = std::chrono::seconds(1);

}  // namespace

LaneWatch::LaneWatch(int socket, MemoryStream *memory, Duration round_trip, bool is_encrypted)
    : socket_(socket), memory_(memory), is_encrypted_(is_encrypted), round_trip_(round_trip) {
    if (memory_ || !reports_tcp_health()) local_health_.emplace();
}

void LaneWatch::note_greeting(const wire::FrameHeader &header) {
    constexpr std::uint32_t kLongestUs = 2'000'000;
    lacks_acknowledgements_ = lacks_acknowledgements_ || header.hop != 0;
    if (!reports_tcp_health() && round_trip_ == Duration(0)) round_trip_ = Duration(std::min(header.aux, kLongestUs));
}

void LaneWatch::note_full() {
    if (local_health_) local_health_->full(monotonic_now());
}

void LaneWatch::note_writable() {
    if (local_health_) local_health_->writable(monotonic_now());
}

bool LaneWatch::wants_empty_frame(const Look &look, std::uint64_t written, bool is_backlogged) {
    if (std::exchange(written_at_last_look_, written) != written) wrote_at_ = look.now;
    const Duration idle = look.now - wrote_at_;
    const bool closes_off = is_encrypted_ && written != written_with_empty_frame_ && idle >= kCloseOffAfter;
    const bool is_heartbeat_due = has_heartbeats(look) && idle >= look.limit / kHeartbeatsPerLimit;
    if (is_backlogged || !(closes_off || is_heartbeat_due)) return false;
    written_with_empty_frame_ = written + wire::kFrameHeaderBytes;
    return true;
}

std::string LaneWatch::check_arrivals(const Look &look, std::uint64_t read, bool is_held) {
    if (!has_heartbeats(look)) return {};
    arrivals_.observe(look.now, read, is_held ? 0 : 1);
    heartbeats_ended_ = arrivals_.stalled() >= look.limit + look.limit / kHeartbeatsPerLimit + kLateHeartbeat;
    if (!heartbeats_ended_) return {};
    return "nothing has come from the other peer for " + to_string(arrivals_.stalled());
}

std::string LaneWatch::check_acknowledgements(const Look &look, std::uint64_t written) {
    if (written == written_at_rest_) return {};
    if (local_health_) local_health_->observe(look.now, written);
    const std::uint64_t outstanding = outstanding_bytes();
    acknowledgements_.observe(look.now, acknowledged_of(written, outstanding), outstanding);
    if (outstanding == 0) written_at_rest_ = written;
    if (stalled() < look.limit) return {};
    const std::optional<TcpHealth> state = health(written);
    if (!state || !state->awaits_ack || state->since_ack < look.limit) return {};
    return std::to_string(outstanding) + " bytes were not acknowledged for " + to_string(std::min(stalled(), state->since_ack)) +
           " and retransmitted " + std::to_string(state->retransmissions) + " times: the path is dead in at least one direction";
}

std::optional<TcpHealth> LaneWatch::health(std::uint64_t written) const {
    if (!local_health_) return tcp_health(socket_);
    TcpHealth own = local_health_->health(monotonic_now(), round_trip_, acknowledged_of(written, outstanding_bytes()));
    // A full TCP socket is more often due to the path than to the receiver.
    if (!memory_) own.receiver_limited = {};
    return own;
}

std::uint64_t LaneWatch::outstanding_bytes() const { return memory_ ? memory_->unread() : unacknowledged_bytes(socket_); }

std::uint64_t LaneWatch::note_delivered(std::uint64_t bytes) {
    delivered_ = std::max(delivered_, bytes);
    return delivered_;
}

bool LaneWatch::was_silent() const { return heartbeats_ended_ || stalled() >= kSuspectStall; }

}  // namespace pccl::peer
