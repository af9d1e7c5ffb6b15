// See lane.h.
#include "peer/link/lane.h"

#include <asio/post.hpp>

#include "peer/link/memory_lanes.h"
#include "peer/link/near_lanes.h"

namespace pccl::peer {

namespace {

/// No further frame joins a system call that has this many bytes.
constexpr std::size_t kGatherBytes = std::size_t{64} << 10;
constexpr std::size_t kTinyFrameBytes = std::size_t{1} << 10;

}  // namespace

Lane::Lane(Connection connection, LaneHandler &handler)
    : socket_(std::move(connection.socket)), stream_(std::move(connection.stream)), memory_(connection.memory),
      remote_(std::move(connection.remote)), inside_machine_(connection.inside_machine),
      follows_rate_(pccl::follows_rate(socket())), context_{*this, &handler},
      watch_(socket(), memory_, connection.round_trip, encrypted()),
      reader_(stream_.take_input(), context_, [this](const wire::FrameHeader &header) { watch_.note_greeting(header); }),
      writer_(stream_.take_output(), context_) {
    if (memory_) memory_lanes_ = &MemoryLanes::of(socket_.get_executor().context());
}

Lane::~Lane() { leave_to_event_loop(); }

void Lane::start() {
    if (memory_) {
        memory_lanes_->add(*this);
        wait_for_signal();
    } else if (round_trip() < kLongPath) {
        near_lanes_ = &NearLanes::of(socket_.get_executor().context());
        near_lanes_->add(*this);
    }
    // The first frames may have arrived together with the end of the handshake. The socket does not report them again.
    if (reader_.has_buffered_input())
        read_soon();
    else
        wait_readable();
}

void Lane::use_workers(Workers &workers, WorkerChoice &choice) {
    if (memory_ || choice.workers() == 0) return;
    reader_.job().use(workers, choice);
    writer_.job().use(workers, choice);
}

void Lane::leave_to_event_loop() {
    if (near_lanes_) std::exchange(near_lanes_, nullptr)->remove(*this);
}

void Lane::detach(const void *owner) {
    writer_.detach(owner);
    reader_.detach(owner);
}

void Lane::watch(Time now, Duration limit, bool forwarded) {
    if (context_.closed) return;
    const LaneWatch::Look look{now, limit, forwarded};
    if (!writer_.job().is_given() && watch_.wants_empty_frame(look, written_bytes(), backlogged())) {
        writer_.add_empty_frame();
        kick();
        if (context_.closed) return;
    }
    std::string why = watch_.check_arrivals(look, read_bytes(), reader_.is_held());
    if (why.empty()) why = watch_.check_acknowledgements(look, written_bytes());
    if (!why.empty()) fail(why);
}

std::uint64_t Lane::delivered_bytes(const std::optional<TcpHealth> &health) {
    return watch_.note_delivered(health ? health->delivered : acknowledged_of(written_bytes(), outstanding_bytes()));
}

// ------------------------------------------------------------------------------------------------------------------ reading --

void Lane::read_some() {
    const auto keep = shared_from_this();  // A callback may release the last other reference.
    follow(reader_.read());
}

void Lane::read_soon() {
    asio::post(socket_.get_executor(), [self = shared_from_this()] {
        if (!self->reader_.is_held()) self->read_some();
    });
}

bool Lane::read_now() {
    if (!std::exchange(waiting_to_read_, false)) return false;
    const auto keep = shared_from_this();
    const std::uint64_t before = read_bytes();
    follow(reader_.read());
    return read_bytes() != before;
}

void Lane::resume() {
    if (!context_.closed && reader_.release()) read_soon();
}

void Lane::follow(FrameReader::Next next) {
    using enum FrameReader::Next;
    switch (next) {
    case await_input: return wait_readable();
    case yield: return read_soon();
    case hand_over: return reader_.hand_over(shared_from_this(), [this] { follow(reader_.read_after_job()); });
    case fail: return Lane::fail(reader_.why());
    case proceed:
    case rest: return;
    }
}

void Lane::wait_readable() {
    if (context_.closed) return;
    waiting_to_read_ = true;
    if (memory_) return ask_for_signal();
    if (loop_watches_) return;
    socket_.async_wait(Connection::Socket::wait_read, [self = shared_from_this()](const asio::error_code &error) {
        self->loop_watches_ = false;
        if (!error)
            self->read_now();
        else if (error != asio::error::operation_aborted)
            self->fail(error.message());
    });
    loop_watches_ = true;
}

// ------------------------------------------------------------------------------------------------------------------ writing --

/// Calls `write` and returns its result, unless the lane cannot write now. A callback that kicks the lane does not enter the
/// writer a second time.
template <class Write> bool Lane::write_exclusively(Write write) {
    if (context_.closed || waiting_to_write_ || is_writing_) return false;
    const auto keep = shared_from_this();
    is_writing_ = true;
    const bool can_send_more = write();
    is_writing_ = false;
    return can_send_more;
}

void Lane::kick() {
    write_exclusively([this] {
        while (follow(writer_.write(kGatherBytes))) {
        }
        return false;
    });
}

bool Lane::kick_once() {
    return write_exclusively([this] {
        for (std::size_t gather_bytes = kTinyFrameBytes;; gather_bytes = kGatherBytes) {
            const std::uint64_t before = written_bytes();
            if (!follow(writer_.write(gather_bytes))) return false;
            if (written_bytes() - before <= kGatherBytes + wire::kFrameHeaderBytes) return true;
        }
    });
}

bool Lane::kick_one_frame() {
    return write_exclusively([this] { return follow(writer_.write(kBulkBytes)); });
}

/// Returns true if more can be sent now.
bool Lane::follow(FrameWriter::Next next) {
    using enum FrameWriter::Next;
    switch (next) {
    case proceed: return true;
    case await_room: wait_writable(); break;
    case hand_over:
        writer_.hand_over(shared_from_this(), [this] {
            if (follow(writer_.finish_job())) kick();
        });
        break;
    case fail: Lane::fail(writer_.why()); break;
    case rest: break;
    }
    return false;
}

void Lane::wait_writable() {
    waiting_to_write_ = true;
    watch_.note_full();
    if (memory_) return ask_for_signal();
    socket_.async_wait(Connection::Socket::wait_write, [self = shared_from_this()](const asio::error_code &error) {
        if (error && error != asio::error::operation_aborted) self->fail(error.message());
        self->on_writable();
    });
}

void Lane::on_writable() {
    waiting_to_write_ = false;
    watch_.note_writable();
    kick();
}

// ------------------------------------------------------------------------------------------------------------ shared memory --

bool Lane::poll() {
    if (context_.closed) return false;
    const bool reads = waiting_to_read_ && memory_->readable();
    if (!reads && !(waiting_to_write_ && memory_->writable())) return false;
    const auto keep = shared_from_this();
    if (reads) {
        waiting_to_read_ = false;
        follow(reader_.read());
    }
    if (!context_.closed && waiting_to_write_ && memory_->writable()) on_writable();
    return true;
}

/// The lane waits for poll(). If no thread calls that, the other process must know that this one sleeps.
void Lane::ask_for_signal() {
    if (context_.closed || memory_lanes_->awake() || sleep()) return;
    asio::post(socket_.get_executor(), [self = shared_from_this()] { self->poll(); });
}

/// Waits until the other process wakes this one up, or closes the connection.
void Lane::wait_for_signal() {
    socket_.async_wait(Connection::Socket::wait_read, [self = shared_from_this()](const asio::error_code &error) {
        if (self->context_.closed || error == asio::error::operation_aborted) return;
        if (error) return self->fail(error.message());
        const StreamResult signal = self->memory_->take_signal();
        if (signal.state == StreamResult::State::failed) return self->fail(self->stream_.reason(signal));
        if (signal.state == StreamResult::State::would_block) self->wait_for_signal();
        // The other process has already sent the signal for which this one had asked.
        if (!self->poll()) self->ask_for_signal();
    });
}

// ------------------------------------------------------------------------------------------------------------------ the end --

void Lane::close() {
    context_.handler = nullptr;
    shut();
}

void Lane::shut() {
    // Both wait for their jobs, so no worker uses the socket when it is closed.
    reader_.close();
    writer_.close();
    if (memory_ && !context_.closed) memory_lanes_->remove(*this);
    leave_to_event_loop();
    context_.closed = true;
    asio::error_code ignored;
    socket_.close(ignored);
}

/// The handler is called from the event loop, never from within its own call to this lane.
void Lane::fail(const std::string &why) {
    if (context_.closed) return;
    shut();
    asio::post(socket_.get_executor(), [self = shared_from_this(), why] {
        if (self->context_.handler) self->context_.handler->on_lane_down(*self, why);
    });
}

}  // namespace pccl::peer
