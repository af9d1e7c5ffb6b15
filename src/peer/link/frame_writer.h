// Turns the frames that a lane sends into bytes: it pulls frames from the handler, completes their checksums, and writes them to
// the stream. It never waits; it tells the lane what to wait for.
//
// A frame is pulled only when the stream has taken the earlier ones, so a slow lane takes fewer frames and does not delay the
// other lanes. Small frames share a system call. A large frame has its own, while its payload is still in the cache.
//
// The I/O thread runs everything except the job, which writes the frames that were pulled on a worker. While the job is out, it
// owns the stream and those frames. Only the I/O thread calls the handler.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "net/stream_layer.h"
#include "peer/link/lane_handler.h"
#include "peer/link/lane_job.h"

namespace pccl::peer {

/// Sends the frames of one lane.
class FrameWriter {
public:
    /// Tells the lane what it must do next.
    enum class Next {
        /// More can be sent: call write() again.
        proceed,
        /// Call write() when the stream has room.
        await_room,
        /// Call hand_over().
        hand_over,
        /// Do nothing: no frame is left, the lane is closed, or a worker writes.
        rest,
        /// Fail the lane because of why().
        fail,
    };

    FrameWriter(std::shared_ptr<StreamOutput> output, const LaneContext &context);

    /// Pulls frames until they have `gather_bytes` bytes, and writes them with one call to the stream.
    [[nodiscard]] Next write(std::size_t gather_bytes);
    /// Lets a worker write the frames that were pulled. `then` runs on the event loop afterwards, and must call finish_job().
    void hand_over(std::shared_ptr<void> lane, std::function<void()> then);
    /// Reports the frames that the worker has sent to the handler.
    [[nodiscard]] Next finish_job();
    LaneJob &job() { return job_; }
    const LaneJob &job() const { return job_; }

    /// Adds a frame that every receiver ignores to those that were pulled. No job may be out.
    void add_empty_frame();
    /// Stops using the memory of `owner`. A partly sent payload is copied, and frames that have not begun are dropped.
    void detach(const void *owner);
    /// Waits for the job, and drops all frames.
    void close();

    /// Returns the number of bytes written so far. The I/O thread may call it while a worker writes.
    std::uint64_t written_bytes() const { return written_bytes_.load(std::memory_order_relaxed); }
    std::string why() const { return reason_of(*output_, result_); }

private:
    bool needs_job() const { return is_worth_job_ && job_.hands_over(); }
    bool gather(std::size_t bytes);
    void make_payloads();
    void write_once();
    void write_in_job();
    Next flush();
    Next follow_result();
    void retire_sent();
    bool replace_unreadable();

    const std::shared_ptr<StreamOutput> output_;
    const LaneContext &context_;
    LaneJob job_;
    std::atomic<std::uint64_t> written_bytes_ = 0;
    /// The outcome of the last call to the stream.
    StreamResult result_;

    /// Holds the frames that were pulled from the handler and are not completely written.
    std::vector<OutFrame> frames_;
    /// The number of bytes of `frames_` that are written. After retire_sent(), it is less than the first frame has.
    std::size_t sent_ = 0;
    /// Whether the frame that was pulled last is bulk and belongs to a call that may use workers.
    bool is_worth_job_ = false;
    /// Whether frames were detached since the last job was given.
    bool was_detached_ = false;
};

}  // namespace pccl::peer
