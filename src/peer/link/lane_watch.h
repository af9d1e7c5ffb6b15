// Watches whether the path of a lane still works: it measures the lane's health, decides when an idle lane sends an empty frame,
// and finds a path that has stopped delivering. It asks the system about the socket, and moves no bytes. I/O thread only.
//
// A stopped process does not count as silent, because its kernel still acknowledges. The kernel of a receiver that does not read
// answers window probes. Where the acknowledgements come from a program between the ends, or an end cannot see them, both ends
// send empty frames as heartbeats instead.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "base/time.h"
#include "net/memory_stream.h"
#include "peer/link/local_health.h"
#include "peer/link/stall_watch.h"
#include "system/tcp_health.h"
#include "wire/frame.h"

namespace pccl::peer {

/// Measures the health of one lane. The functions that take `written`, the number of bytes that the lane has written so far, need
/// an open socket.
class LaneWatch {
public:
    /// Describes one of the looks that the lane takes every 250 milliseconds.
    struct Look {
        Time now;
        /// The path is dead if it has delivered nothing for this long.
        Duration limit{};
        /// Whether the acknowledgements come from a program between the ends.
        bool is_forwarded = false;
    };

    /// `memory` is null unless the lane goes through shared memory. `round_trip` is 0 if it is unknown.
    LaneWatch(int socket, MemoryStream *memory, Duration round_trip, bool is_encrypted);

    /// Takes from the other end's first frame what a system without reports on TCP needs.
    void note_greeting(const wire::FrameHeader &header);
    /// Notes that the stream takes no more bytes.
    void note_full();
    /// Notes that the stream takes bytes again.
    void note_writable();

    /// Returns true if the lane must send an empty frame now. That is a heartbeat, or it follows a second after the last frame of
    /// an encrypted lane: if somebody on the path has removed the last record, the receiver notices it by the number of the next.
    bool wants_empty_frame(const Look &look, std::uint64_t written, bool is_backlogged);
    /// Returns the reason for failing a lane that expects heartbeats and receives nothing, or an empty text. It allows a little
    /// more than the limit, so that the master removes a stopped peer first. `is_held`: the lane does not read at present.
    std::string check_arrivals(const Look &look, std::uint64_t read, bool is_held);
    /// Returns the reason for failing a lane whose bytes are not acknowledged, or an empty text.
    std::string check_acknowledgements(const Look &look, std::uint64_t written);

    /// Returns the kernel's counters, or the lane's own measurement if measures_itself().
    std::optional<TcpHealth> health(std::uint64_t written) const;
    /// Returns true if the kernel keeps no counters for this lane.
    bool measures_itself() const { return local_health_.has_value(); }
    /// Returns the number of bytes that were written and are not acknowledged yet.
    std::uint64_t outstanding_bytes() const;
    /// Takes a report that the other end has received `bytes` bytes, and returns the highest report so far. The other end can
    /// discard bytes that it has received out of order.
    std::uint64_t note_delivered(std::uint64_t bytes);

    Duration round_trip() const { return round_trip_; }
    /// Returns for how long outstanding bytes have not been acknowledged.
    Duration stalled() const { return acknowledgements_.stalled(); }
    /// Returns true if the other end had stopped answering at the last look.
    bool was_silent() const;

private:
    bool has_heartbeats(const Look &look) const { return look.is_forwarded || lacks_acknowledgements_; }

    const int socket_;
    MemoryStream *const memory_;
    const bool is_encrypted_;
    Duration round_trip_;
    /// This is set for a lane through shared memory, and where the system reports no health.
    std::optional<LocalHealth> local_health_;
    /// Whether one of the two ends cannot see acknowledgements.
    bool lacks_acknowledgements_ = !reports_tcp_health();
    std::uint64_t delivered_ = 0;

    StallWatch acknowledgements_;
    /// The number of bytes that were written when none were outstanding.
    std::uint64_t written_at_rest_ = 0;
    StallWatch arrivals_;
    bool heartbeats_ended_ = false;

    std::uint64_t written_at_last_look_ = 0;
    /// The time of the last look that found newly written bytes.
    Time wrote_at_;
    /// The number of bytes that were written up to the end of the last empty frame.
    std::uint64_t written_with_empty_frame_ = 0;
};

/// Returns the number of written bytes that are not outstanding.
inline std::uint64_t acknowledged_of(std::uint64_t written, std::uint64_t outstanding) {
    return written > outstanding ? written - outstanding : 0;
}

}  // namespace pccl::peer
