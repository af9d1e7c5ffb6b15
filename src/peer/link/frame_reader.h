// Turns the bytes that arrive on a lane into frames: it checks the headers, receives each payload into the place that the handler
// names, verifies it, and decompresses it. It never waits; it tells the lane what to wait for.
//
// While a payload is read, the bytes behind it go to a small staging buffer in the same call, so that the next header needs no
// system call of its own. If the stream lends the bytes that have arrived, a payload can be processed where it is.
//
// The I/O thread runs everything except the job, which receives the rest of one bulk payload on a worker. While the job is out,
// it owns the stream, the staging buffer and the progress of the frame. Only the I/O thread judges headers and calls the handler.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "base/time.h"
#include "kernel/hash.h"
#include "net/stream_layer.h"
#include "peer/link/lane_handler.h"
#include "peer/link/lane_job.h"

namespace pccl::peer {

/// Receives the frames of one lane.
class FrameReader {
public:
    /// Tells the lane what it must do next.
    enum class Next {
        /// The reader can continue at once. The public functions never return this.
        proceed,
        /// Call read() when more bytes have arrived.
        await_input,
        /// Call read() after the other lanes have had their turn.
        yield,
        /// Call hand_over().
        hand_over,
        /// Do nothing: the lane is closed, a header is held, or a worker reads.
        rest,
        /// Fail the lane because of why().
        fail,
    };
    /// This function sees the header of a link_hello or a link_accept before the handler does.
    using OnGreeting = std::function<void(const wire::FrameHeader &)>;

    FrameReader(std::shared_ptr<StreamInput> input, const LaneContext &context, OnGreeting on_greeting);

    /// Receives frames until the stream is empty or the lane has had its share of the thread.
    [[nodiscard]] Next read();
    /// Lets a worker receive the rest of the payload. `then` runs on the event loop afterwards, and must call read_after_job().
    void hand_over(std::shared_ptr<void> lane, std::function<void()> then);
    /// Delivers the frame that the worker has received, and continues as read() does.
    [[nodiscard]] Next read_after_job();
    LaneJob &job() { return job_; }
    const LaneJob &job() const { return job_; }

    /// Ends an Intake::hold, so that the next read() shows the header to the handler again. Returns false if none is held.
    bool release() { return std::exchange(is_held_, false); }
    /// Stops using the memory of `owner`. The rest of a payload that was being received into it is drained.
    void detach(const void *owner);
    /// Waits for the job, and releases the memory of the handler.
    void close();

    /// Returns true if the stream has bytes that the socket will not report.
    bool has_buffered_input() const { return input_->buffered(); }
    bool is_held() const { return is_held_; }
    /// Returns the time at which the handler first held the current header, or nothing if it has not.
    std::optional<Time> held_since() const { return held_since_; }
    /// Returns the number of bytes read so far. The I/O thread may call it while a worker reads.
    std::uint64_t read_bytes() const { return read_bytes_.load(std::memory_order_relaxed); }
    /// During on_frame(), returns the compressed form in which the payload arrived, or null if it arrived plain.
    const PackedPtr &arrived_packed() const { return arrived_packed_; }
    /// During on_frame(), returns the time at which the header of a bulk frame arrived, or Time{} for other frames.
    Time frame_began() const { return began_; }
    const std::string &why() const { return why_; }

private:
    /// Names the way on which a payload gets from the stream to the handler.
    enum class Way : std::uint8_t {
        /// The stream writes it to its destination.
        read,
        /// The handler reads it in the memory that the stream lends.
        in_place,
        /// It is copied from the memory that the stream lends, past the cache.
        past_cache,
    };
    enum class Unpacking : std::uint8_t { due, done, damaged, malformed };

    bool read_once();
    std::size_t staging_room() const;
    void read_in_job();
    Next follow_result();
    Next consume_staging();
    Next accept_header();
    void begin_payload();
    void sum_payload();
    bool has_right_checksum(const std::byte *payload);
    Next finish_payload();
    Next finish_in_place();
    Next copy_past_cache();
    Next await_lent(std::size_t bytes);
    void unpack_payload();
    Next finish_packed();
    bool drop_unwritable();
    Next fail(std::string why);

    bool takes() const { return intake_.action == Intake::Action::take; }
    bool lacks_payload() const { return in_payload_ && received_ < header_.bytes; }
    std::byte *destination() const { return packed_ ? packed_.get() : intake_.into; }

    const std::shared_ptr<StreamInput> input_;
    /// Whether the stream lends the bytes that have arrived.
    const bool lends_;
    const LaneContext &context_;
    const OnGreeting on_greeting_;
    LaneJob job_;
    std::atomic<std::uint64_t> read_bytes_ = 0;
    /// The outcome of the last call to the stream.
    StreamResult result_;
    std::string why_;

    /// Holds the bytes from `staged_begin_` to `staged_end_`, which were read and not yet consumed.
    const std::unique_ptr<std::byte[]> staging_;
    std::size_t staged_begin_ = 0;
    std::size_t staged_end_ = 0;
    bool is_held_ = false;
    std::optional<Time> held_since_;

    /// The header of the current frame, as it arrived. Between two frames, the fields below describe the previous frame.
    wire::FrameHeader header_;
    /// The header that the handler sees, which describes the plain payload.
    wire::FrameHeader plain_;
    Intake intake_;
    /// Whether the header was accepted and the payload has not been delivered yet.
    bool in_payload_ = false;
    /// Whether the payload is bulk and belongs to a call that may use workers.
    bool is_worth_job_ = false;
    /// Whether bulk frames went to workers when the header arrived. The job cannot ask `job_` itself.
    bool uses_workers_ = false;
    Way way_ = Way::read;
    Time began_;
    /// The number of bytes of the payload that have arrived.
    std::size_t received_ = 0;
    /// The checksum of the first `summed_` bytes of the payload.
    kernel::Checksum checksum_;
    std::size_t summed_ = 0;

    /// Receives the payload if it travels compressed.
    Buffer packed_;
    /// Receives the decompressed payload if the handler has named memory of the program for it.
    Buffer unpacked_;
    Unpacking unpacking_ = Unpacking::due;
    PackedPtr arrived_packed_;
};

}  // namespace pccl::peer
