// One connection of a link, which receives and sends frames. I/O thread only.
//
// A lane reads until the stream would block, and only then waits for the socket. While a payload is read, the bytes behind it go
// to a small staging buffer in the same system call, so that the next header needs no system call of its own. A lane pulls the
// next frame to send from its handler when the socket has room: a slow lane takes fewer frames, and does not delay the other
// lanes. Workers can do the reading and writing of bulk frames (lane_jobs.cc).
#pragma once

#include <array>
#include <atomic>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/assert.h"
#include "base/time.h"
#include "kernel/hash.h"
#include "net/memory_stream.h"
#include "peer/link/connection.h"
#include "peer/link/local_health.h"
#include "peer/link/stall_watch.h"
#include "peer/link/worker_choice.h"
#include "peer/link/workers.h"
#include "peer/memory/packed.h"
#include "system/tcp_health.h"
#include "system/tcp_tuning.h"
#include "wire/frame.h"

namespace pccl::peer {

/// A frame to send. `keep` keeps `payload` alive, or `owner` does, and calls detach() before it frees the memory.
struct OutFrame {
    wire::FrameHeader header;
    const std::byte *payload = nullptr;
    Buffer keep;
    const void *owner = nullptr;  ///< for detach(); null if `keep` holds the payload
    std::uint8_t planes = 0;      ///< element size of the payload, if the link may compress it; 0: it may not
    PackedPtr packed;             ///< compressed form, shared by all frames with the same payload; null: not shared
    Time taken;                   ///< bulk frames: when the lane took it
    bool brief = false;           ///< belongs to a call that is too short for workers
    bool attended = false;        ///< see Producer::attended()
    /// Writes the payload and returns its checksum, on any thread. It holds no buffer, and needs `owner`. Empty: that is done.
    std::function<std::uint64_t()> make = {};
    bool small = false;  ///< see Producer::is_small()

    void make_now() {
        if (make) header.checksum = std::exchange(make, {})();
    }
};

class Lane;
class MemoryLanes;
class NearLanes;

/// Where a lane puts the payload of a frame whose header has arrived.
struct Intake {
    enum class Action { take, drain, hold, reject } action = Action::drain;
    std::byte *into = nullptr;    ///< take: header.bytes of room
    Buffer keep;                  ///< keeps `into` alive if set
    const void *owner = nullptr;  ///< for detach()
    std::string why;              ///< reject
    bool taker_checks = false;    ///< take: on_frame() verifies the checksum while it processes the payload, unless it is sampled
    bool in_place = false;    ///< take, with taker_checks: on_frame() only reads the payload, which may then be in the memory of
                              ///< the lane instead of `into`. `keep` is null in this case
    bool past_cache = false;  ///< take: this process does not read the payload soon
    bool brief = false;       ///< as in OutFrame
    bool attended = false;    ///< as in OutFrame

    /// Receives the payload into a buffer of the library.
    static Intake take(Buffer buffer) {
        std::byte *const into = buffer.get();
        return {Action::take, into, std::move(buffer), nullptr, {}};
    }
    static Intake reject(std::string why) { return {Action::reject, nullptr, nullptr, nullptr, std::move(why)}; }
    static Intake hold() { return {Action::hold, nullptr, nullptr, nullptr, {}}; }
};

class LaneHandler {
public:
    virtual ~LaneHandler() = default;
    /// A header with a correct checksum arrived. If the payload travels compressed, `bytes` is its plain length. After `hold`,
    /// the lane reads nothing until resume(), and then calls this again.
    virtual Intake on_header(Lane &lane, const wire::FrameHeader &header) = 0;
    /// A payload was received completely, and decompressed. Its checksum is correct, or it is verified here if
    /// Intake::taker_checks is set. False: the checksum is wrong; on_damaged() follows.
    virtual bool on_frame(Lane &lane, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) = 0;
    /// The payload of a frame has a wrong checksum. `header` describes the plain payload.
    /// True: the handler has requested the frame again, and the lane continues. False: the lane fails.
    virtual bool on_damaged(Lane & /*lane*/, const wire::FrameHeader & /*header*/) { return false; }
    /// The memory that a payload is received into is not writable, because its owner has freed it. The rest of the payload is
    /// drained.
    virtual void on_unwritable(Lane & /*lane*/, const wire::FrameHeader & /*header*/) {}
    /// Makes the next frame to send. The lane fills in the checksum of the header. False: there is none.
    virtual bool next_frame(Lane &lane, OutFrame &frame) = 0;
    /// A frame was written to the socket completely.
    virtual void on_sent(Lane & /*lane*/, const OutFrame & /*frame*/) {}
    /// The connection has failed, and the lane does nothing more. Always called from the event loop.
    virtual void on_lane_down(Lane &lane, const std::string &why) = 0;
};

class Lane : public std::enable_shared_from_this<Lane> {
public:
    Lane(Connection connection, LaneHandler &handler);
    ~Lane();

    /// Starts reading. Call once.
    void start();
    /// Both must exist until close().
    void use_workers(Workers &workers, WorkerChoice &choice);
    /// True if a worker has moved bytes of this lane.
    bool has_worker() const { return worker_ != Workers::kNone; }
    bool encrypted() const { return stream_.security() != nullptr; }
    /// Sends frames until the socket is full or there are no more.
    void kick();
    /// Sends one frame of at most 64 KiB, or a few tiny ones. After a larger frame, it continues as kick() does. True: more can
    /// be sent.
    bool kick_once();
    /// Sends one large frame, or a few small ones. True: more can be sent.
    bool kick_one_frame();
    /// True if a worker has the lane's stream at present.
    bool has_job() const { return read_job_ || write_job_; }
    /// Callers that wait for small operations no longer read this lane themselves (near_lanes.h).
    void leave_to_event_loop();
    /// The socket takes a frame only when it has nearly sent the earlier ones, so that a faster lane can take that frame.
    void keep_little_unsent() {
        if (!closed_ && !std::exchange(keeps_little_unsent_, true)) limit_unsent(socket_.native_handle());
    }
    /// Continues after Intake::hold.
    void resume();
    /// There are no callbacks after this.
    void close();
    void set_handler(LaneHandler &handler) { handler_ = &handler; }
    std::string remote() const { return remote_; }
    Duration round_trip() const { return round_trip_; }
    /// True if the socket is full and there is more to send.
    bool backlogged() const { return waiting_to_write_; }
    /// True if both ends are on one machine.
    bool inside_machine() const { return inside_machine_; }
    /// True if the connection goes through shared memory.
    bool local() const { return memory_ != nullptr; }
    /// For a local lane, see MemoryLanes. poll(): receives and sends what is possible; false: nothing was. sleep(): the other
    /// process must wake this thread up; false: there is work already.
    bool poll();
    bool sleep() { return memory_->sleep(waiting_to_read_, waiting_to_write_); }
    void wake() { memory_->wake(); }
    /// For NearLanes: reads without a notice of the event loop. False: nothing has arrived, or the lane does not wait for it.
    bool read_now();
    int socket() { return static_cast<int>(socket_.native_handle()); }
    /// During on_frame(): the compressed form in which the payload arrived; null if it arrived plain.
    const PackedPtr &arrived_packed() const { return arrived_packed_; }
    /// During on_frame(): when the header of a bulk frame arrived; Time{} for other frames.
    Time frame_began() const { return began_; }
    /// When a header began to wait for resume(); empty if none waits.
    std::optional<Time> held_since() const { return held_since_; }
    /// True if the congestion control follows the delivery rate: losses alone do not slow it down.
    bool follows_rate() const { return follows_rate_; }
    /// Bytes that were written and are not acknowledged yet.
    std::uint64_t outstanding_bytes() {
        if (closed_) return 0;
        return memory_ ? memory_->unread() : unacknowledged_bytes(socket_.native_handle());
    }
    /// Bytes that the other end has received, in order or not. If the system does not report a health: bytes that it has
    /// acknowledged.
    std::uint64_t delivered_bytes(const std::optional<TcpHealth> &health);
    std::uint64_t written_bytes() const { return written_; }
    std::uint64_t read_bytes() const { return read_; }
    std::optional<TcpHealth> health();
    bool is_local() const { return local_health_.has_value(); }
    Duration stalled() const { return stall_.stalled(); }

    /// Called every 250 milliseconds. Over TLS, sends an empty frame a second after the last one: if somebody on the path has
    /// removed the last record, the receiver notices it by the number of the next one. The lane fails if outstanding bytes were
    /// not acknowledged for `limit`. A stopped process does not count as silent: its kernel still acknowledges. The kernel of a
    /// receiver that does not read answers window probes.
    /// `forwarded`: the acknowledgements come from a program between the ends. An idle lane then sends empty frames as
    /// heartbeats, and fails if nothing arrives for a little more than `limit`, so that the master removes a stopped peer first.
    void watch(Time now, Duration limit, bool forwarded = false);
    /// True if the other end had stopped answering when the lane ended.
    bool was_silent() const { return unheard_ || stall_.stalled() >= kSuspectStall; }
    void give_up_after(Duration limit) {
        if (!closed_) pccl::give_up_after(socket_.native_handle(), limit);
    }
    /// Calls a function of system/tcp_tuning.h with the socket and `value`, unless the lane is closed.
    template <class Set, class Value> void tune(Set set, const Value &value) {
        if (!closed_) set(socket_.native_handle(), value);
    }

    /// Stops using memory that belongs to `owner`: a partly sent payload is copied, and a partly received one is drained.
    void detach(const void *owner);

private:
    static constexpr std::size_t kStaging = 17 << 10;  ///< a payload of 16 KiB, and small frames around it
    static constexpr std::size_t kBulk = 32 << 10;
    static constexpr std::size_t kDrain = 64 << 10;
    static constexpr std::size_t kReadBudget = 4 << 20;    ///< bytes read before other lanes have their turn
    static constexpr std::size_t kGather = 8;              ///< frames per system call
    static constexpr std::size_t kGatherBytes = 64 << 10;  ///< bytes beyond which no further frame is added to a system call
    static constexpr std::size_t kTiny = 1 << 10;
    static constexpr Duration kSuspectStall = std::chrono::seconds(1);

    void wait_readable();
    void wait_writable();
    void wait_for_memory(bool &waiting);
    void ask_for_signal();
    void wait_for_signal();
    void read_some();
    struct Read {
        StreamResult result;
        bool drained = false;  ///< it took all that the socket had
    };
    Read read_once();
    bool continues_reading(const StreamResult &result);
    bool consume_staging();
    bool check_header();
    void note_greeting();
    bool accept_header();
    void sum_payload();
    bool copy_payload();
    bool finish_payload();
    bool finish_in_place();
    bool await_payload(std::size_t bytes);
    void unpack_payload();
    bool finish_packed();
    bool drop_unwritable();
    bool replace_unreadable();
    std::byte *reads_into() const { return packed_ ? packed_.get() : intake_.into; }
    std::size_t write_some(std::size_t gather_bytes);
    bool gather(std::size_t bytes);
    static void seal(OutFrame &frame);
    StreamResult write_once();
    void retire_sent();
    bool continues_writing(const StreamResult &result);
    bool flush_stream() { return !stream_.unsent() || continues_writing(stream_.flush()); }
    std::uint64_t acknowledged_bytes(std::uint64_t outstanding) const {
        const std::uint64_t written = written_;
        return written - std::min(written, outstanding);
    }
    void close_off(Time now, std::optional<Duration> heartbeat);
    void shut();
    void fail(const std::string &why);
    void fail(const StreamResult &result);
    void restart_reading();

    bool hands_over(bool bulk) const { return bulk && choice_ && choice_->hands_over(); }
    template <class Work> void work_here(bool bulk, Work &&work) {
        PCCL_ASSERT(!read_job_ && !write_job_);  // either job owns the stream
        (bulk && choice_) ? choice_->work_here(work) : work();
    }
    void give(Workers::JobPtr &slot, void (Lane::*work)(), void (Lane::*then)());
    void await_jobs();
    bool is_out(const Workers::JobPtr &job) const { return job && workers_->is_out(job); }
    void read_frame();
    void frame_read();
    void write_frames();
    void frames_written();

    Connection::Socket socket_;
    Stream stream_;         ///< over `socket_`
    MemoryStream *memory_;  ///< the layer of `stream_` for a local lane; otherwise null
    MemoryLanes *local_lanes_ = nullptr;
    NearLanes *near_lanes_ = nullptr;
    Duration round_trip_;
    LaneHandler *handler_;  ///< null after close()
    std::string remote_;
    bool inside_machine_;
    std::optional<LocalHealth> local_health_;      ///< set for a local lane, and where the system reports no health
    bool has_heartbeats_ = !reports_tcp_health();  ///< one of its ends cannot see acknowledgements
    bool follows_rate_ = false;
    bool keeps_little_unsent_ = false;
    bool closed_ = false;

    Workers *workers_ = nullptr;
    WorkerChoice *choice_ = nullptr;  ///< null: the lane uses no worker
    std::size_t worker_ = Workers::kNone;
    Workers::JobPtr read_job_, write_job_;  ///< until the loop has continued after them
    StreamResult read_result_, write_result_;
    bool reads_bulk_ = false, writes_bulk_ = false;  ///< the last frame was worth a job
    bool detached_ = false;                          ///< frames were detached since the last writing job was given

    // The frame that is being received.
    std::unique_ptr<std::byte[]> staging_;
    std::size_t staged_begin_ = 0, staged_end_ = 0;
    wire::FrameHeader header_;  ///< as received
    wire::FrameHeader plain_;   ///< describes the plain payload
    Buffer packed_;             ///< the payload, if it travels compressed
    Buffer unpacked_;           ///< replaces memory of the program as the target of `packed_`
    enum class Unpacking : std::uint8_t { due, done, damaged, malformed } unpacking_ = Unpacking::due;
    PackedPtr arrived_packed_;
    bool in_payload_ = false;
    bool in_place_ = false;    ///< the payload is processed in the shared memory
    bool past_cache_ = false;  ///< the payload is copied from the shared memory by copy_payload()
    bool held_ = false;
    std::optional<Time> held_since_;
    Intake intake_;
    std::size_t received_ = 0;
    Time began_;
    kernel::Checksum checksum_;  ///< of the first `summed_` bytes of the payload
    std::size_t summed_ = 0;

    // Frames that were taken from the handler and are not completely written.
    std::vector<OutFrame> sending_;
    std::size_t sent_ = 0;                               ///< bytes of them; less than the first has, except after a write
    std::atomic<std::uint64_t> written_ = 0, read_ = 0;  ///< the loop reads them while a job counts
    std::uint64_t delivered_ = 0;
    StallWatch stall_, silence_;  ///< of the acknowledgements, and of the arriving bytes
    bool unheard_ = false;
    std::uint64_t at_rest_ = 0;                        ///< `written_` when no bytes were outstanding
    std::uint64_t last_written_ = 0, closed_off_ = 0;  ///< `written_` at the last look, and after the last empty frame
    Time wrote_at_;                                    ///< when `last_written_` changed
    bool waiting_to_read_ = false, waiting_to_write_ = false;
    bool loop_watches_ = false;  ///< the event loop will report that the socket is readable
    bool writing_ = false;       ///< inside write_some
};

}  // namespace pccl::peer
