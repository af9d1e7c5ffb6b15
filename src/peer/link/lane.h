// One connection of a link, which receives and sends frames. I/O thread only.
//
// A lane owns the socket and waits for it. Its FrameReader and its FrameWriter each own one direction of the stream, and tell the
// lane what to wait for. Its LaneWatch judges whether the path still works. A lane reads until the stream would block, and only
// then waits. It pulls the next frame from its handler when the stream has room. Workers can move the bulk frames of each
// direction, independently of the other direction (lane_job.h).
#pragma once

#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "base/time.h"
#include "net/memory_stream.h"
#include "peer/link/connection.h"
#include "peer/link/frame_reader.h"
#include "peer/link/frame_writer.h"
#include "peer/link/lane_handler.h"
#include "peer/link/lane_watch.h"
#include "peer/link/worker_choice.h"
#include "peer/link/workers.h"
#include "system/tcp_health.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

class MemoryLanes;
class NearLanes;

class Lane : public std::enable_shared_from_this<Lane> {
public:
    Lane(Connection connection, LaneHandler &handler);
    ~Lane();

    /// Starts reading. Call it once.
    void start();
    /// Lets workers move bulk frames. Both objects must exist until close().
    void use_workers(Workers &workers, WorkerChoice &choice);
    void set_handler(LaneHandler &handler) { context_.handler = &handler; }
    /// Stops using memory that belongs to `owner`: a partly sent payload is copied, and a partly received one is drained.
    void detach(const void *owner);
    /// Closes the connection. There are no callbacks after this.
    void close();

    // Sending.
    /// Sends frames until the socket is full or there are no more.
    void kick();
    /// Sends one frame of at most 64 KiB, or a few tiny ones. After a larger frame, it continues as kick() does. Returns true if
    /// more can be sent.
    bool kick_once();
    /// Sends one large frame, or a few small ones. Returns true if more can be sent.
    bool kick_one_frame();
    /// Returns true if the socket is full and there is more to send.
    bool backlogged() const { return waiting_to_write_; }
    /// Returns true if the lane takes no frame at present, because its socket is full or a worker writes to it.
    bool is_busy_sending() const { return waiting_to_write_ || writer_.job().is_given(); }

    // Receiving.
    /// Continues after Intake::hold.
    void resume();
    /// Returns the time at which a header began to wait for resume(), or nothing if none waits.
    std::optional<Time> held_since() const { return reader_.held_since(); }
    /// During on_frame(), returns the compressed form in which the payload arrived, or null if it arrived plain.
    const PackedPtr &arrived_packed() const { return reader_.arrived_packed(); }
    /// During on_frame(), returns the time at which the header of a bulk frame arrived, or Time{} for other frames.
    Time frame_began() const { return reader_.frame_began(); }

    // Threads that look for work without the event loop: see near_lanes.h for TCP, and memory_lanes.h for shared memory.
    /// Reads without a notice of the event loop. Returns false if nothing has arrived, or the lane does not wait for input.
    bool read_now();
    /// Makes callers that wait for small operations stop reading this lane themselves.
    void leave_to_event_loop();
    /// Receives and sends what shared memory permits. Returns false if nothing was possible.
    bool poll();
    /// Asks the other process to wake this thread up. Returns false if there is work already.
    bool sleep() { return memory_->sleep(waiting_to_read_, waiting_to_write_); }
    void wake() { memory_->wake(); }

    // The connection.
    int socket() { return static_cast<int>(socket_.native_handle()); }
    std::string remote() const { return remote_; }
    Duration round_trip() const { return watch_.round_trip(); }
    bool encrypted() const { return stream_.security() != nullptr; }
    /// Returns true if both ends are on one machine.
    bool inside_machine() const { return inside_machine_; }
    /// Returns true if the connection goes through shared memory.
    bool local() const { return memory_ != nullptr; }
    /// Returns true if the congestion control follows the delivery rate, so that losses alone do not slow it down.
    bool follows_rate() const { return follows_rate_; }
    /// Returns true if a worker has moved bytes of this lane.
    bool has_worker() const { return reader_.job().was_given() || writer_.job().was_given(); }
    /// Makes the socket take a frame only when it has nearly sent the earlier ones, so that a faster lane can take that frame.
    void keep_little_unsent() {
        if (!context_.closed && !std::exchange(keeps_little_unsent_, true)) limit_unsent(socket());
    }
    void give_up_after(Duration limit) { tune(pccl::give_up_after, limit); }
    /// Calls a function of system/tcp_tuning.h with the socket and `value`, unless the lane is closed.
    template <class Set, class Value> void tune(Set set, const Value &value) {
        if (!context_.closed) set(socket(), value);
    }

    // Health: see lane_watch.h.
    /// Sends an empty frame if one is due, and fails the lane if its path has delivered nothing for `limit`. Call it every 250
    /// milliseconds. `forwarded` is true if the acknowledgements come from a program between the ends.
    void watch(Time now, Duration limit, bool forwarded = false);
    std::optional<TcpHealth> health() const { return context_.closed ? std::nullopt : watch_.health(written_bytes()); }
    /// Returns true if health() is the lane's own measurement, and not the kernel's.
    bool measures_itself() const { return watch_.measures_itself(); }
    std::uint64_t written_bytes() const { return writer_.written_bytes(); }
    std::uint64_t read_bytes() const { return reader_.read_bytes(); }
    /// Returns the number of bytes that were written and are not acknowledged yet.
    std::uint64_t outstanding_bytes() const { return context_.closed ? 0 : watch_.outstanding_bytes(); }
    /// Returns the number of bytes that the other end has received, in order or not. Without `health`, only the acknowledged
    /// bytes count.
    std::uint64_t delivered_bytes(const std::optional<TcpHealth> &health);
    Duration stalled() const { return watch_.stalled(); }
    /// Returns true if the other end had stopped answering when the lane ended.
    bool was_silent() const { return watch_.was_silent(); }

private:
    void read_some();
    void read_soon();
    void follow(FrameReader::Next next);
    void wait_readable();

    template <class Write> bool write_exclusively(Write write);
    bool follow(FrameWriter::Next next);
    void wait_writable();
    void on_writable();

    void ask_for_signal();
    void wait_for_signal();

    void shut();
    void fail(const std::string &why);

    Connection::Socket socket_;
    /// The stream over `socket_`. The reader and the writer have taken its halves.
    Stream stream_;
    /// The halves of `stream_` if the lane goes through shared memory, and null otherwise.
    MemoryStream *const memory_;
    const std::string remote_;
    const bool inside_machine_;
    const bool follows_rate_;
    bool keeps_little_unsent_ = false;

    LaneContext context_;
    LaneWatch watch_;
    FrameReader reader_;
    FrameWriter writer_;

    MemoryLanes *memory_lanes_ = nullptr;
    NearLanes *near_lanes_ = nullptr;
    bool waiting_to_read_ = false;
    bool waiting_to_write_ = false;
    /// Whether the event loop will report that the socket is readable.
    bool loop_watches_ = false;
    /// Whether the writer is running further up on the stack.
    bool is_writing_ = false;
};

}  // namespace pccl::peer
