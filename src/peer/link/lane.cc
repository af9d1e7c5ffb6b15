// See lane.h.
#include "peer/link/lane.h"

#include <algorithm>
#include <cerrno>
#include <cstring>

#include <asio/post.hpp>

#include "kernel/copy.h"
#include "kernel/hash.h"
#include "kernel/planes.h"
#include "peer/link/memory_lanes.h"
#include "peer/link/near_lanes.h"
#include "system/careful_copy.h"
#include "system/mapped.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::kFrameHeaderBytes;

namespace {

constexpr Duration kCloseOffAfter = std::chrono::seconds(1);
constexpr int kHeartbeatsPerLimit = 10;
/// A staged byte uses this much of the budget for reading, so that a turn has at most about 1000 frames.
constexpr std::size_t kStagedByteCost = 64;
/// The sender needs two looks to find that a lane is idle, and the receiver one to find the heartbeat.
constexpr Duration kLateHeartbeat = std::chrono::milliseconds(750);

std::byte *drain_buffer(std::size_t size) {
    thread_local std::unique_ptr<std::byte[]> buffer(new std::byte[size]);
    return buffer.get();
}

}  // namespace

Lane::Lane(Connection connection, LaneHandler &handler)
    : socket_(std::move(connection.socket)), stream_(std::move(connection.stream)), memory_(connection.memory),
      round_trip_(connection.round_trip), handler_(&handler), remote_(std::move(connection.remote)),
      inside_machine_(connection.inside_machine), staging_(new std::byte[kStaging]) {
    if (memory_ || !reports_tcp_health()) local_health_.emplace();
    if (memory_) local_lanes_ = &MemoryLanes::of(socket_.get_executor().context());
    follows_rate_ = pccl::follows_rate(socket_.native_handle());
}

Lane::~Lane() {
    if (near_lanes_) near_lanes_->remove(*this);
}

void Lane::start() {
    if (memory_) {
        local_lanes_->add(*this);
        wait_for_signal();
    } else if (round_trip_ < kLongPath) {
        near_lanes_ = &NearLanes::of(socket_.get_executor().context());
        near_lanes_->add(*this);
    }
    // The first frames may have arrived together with the end of the handshake. The socket does not report them again.
    if (stream_.buffered())
        restart_reading();
    else
        wait_readable();
}

void Lane::leave_to_event_loop() {
    if (near_lanes_) std::exchange(near_lanes_, nullptr)->remove(*this);
}

void Lane::close() {
    handler_ = nullptr;
    shut();
}

void Lane::shut() {
    await_jobs();
    if (memory_ && !closed_) local_lanes_->remove(*this);
    leave_to_event_loop();
    PCCL_ASSERT(!is_out(read_job_) && !is_out(write_job_));
    closed_ = true;
    asio::error_code ignored;
    socket_.close(ignored);
    sending_.clear();
    intake_ = {};
}

/// The handler is called from the event loop, never from within its own call to this lane.
void Lane::fail(const std::string &why) {
    if (closed_) return;
    shut();
    asio::post(socket_.get_executor(), [self = shared_from_this(), why] {
        if (self->handler_) self->handler_->on_lane_down(*self, why);
    });
}

void Lane::fail(const StreamResult &result) {
    await_jobs();
    fail(stream_.reason(result));
}

// ------------------------------------------------------------------------------------------------------------------ reading --

void Lane::wait_readable() {
    if (closed_) return;
    if (memory_) return wait_for_memory(waiting_to_read_);
    waiting_to_read_ = true;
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

bool Lane::read_now() {
    if (!std::exchange(waiting_to_read_, false)) return false;
    const auto keep = shared_from_this();
    const std::uint64_t before = read_;
    read_some();
    return read_ != before;
}

/// Waits for poll(). If nobody calls it, the other process must know that this one sleeps.
void Lane::wait_for_memory(bool &waiting) {
    waiting = true;
    ask_for_signal();
}

void Lane::ask_for_signal() {
    if (closed_ || local_lanes_->awake() || sleep()) return;
    asio::post(socket_.get_executor(), [self = shared_from_this()] { self->poll(); });
}

/// The other process has woken this one up, or has closed the connection.
void Lane::wait_for_signal() {
    socket_.async_wait(Connection::Socket::wait_read, [self = shared_from_this()](const asio::error_code &error) {
        if (self->closed_ || error == asio::error::operation_aborted) return;
        if (error) return self->fail(error.message());
        const StreamResult signal = self->memory_->take_signal();
        if (signal.state == StreamResult::State::failed) return self->fail(self->stream_.reason(signal));
        if (signal.state == StreamResult::State::would_block) self->wait_for_signal();
        if (!self->poll()) self->ask_for_signal();  // the other process has already sent the signal for which this one had asked
    });
}

bool Lane::poll() {
    if (closed_) return false;
    const bool reads = waiting_to_read_ && memory_->readable();
    if (!reads && !(waiting_to_write_ && memory_->writable())) return false;
    const auto keep = shared_from_this();
    if (reads) {
        waiting_to_read_ = false;
        read_some();
    }
    if (!closed_ && waiting_to_write_ && memory_->writable()) {
        waiting_to_write_ = false;
        local_health_->writable(monotonic_now());
        kick();
    }
    return true;
}

void Lane::restart_reading() {
    asio::post(socket_.get_executor(), [self = shared_from_this()] {
        if (!self->closed_ && !self->held_) self->read_some();
    });
}

void Lane::resume() {
    if (closed_ || !held_) return;
    held_ = false;
    restart_reading();
}

void Lane::read_some() {
    const auto keep = shared_from_this();  // a callback may release the last other reference
    std::size_t budget = kReadBudget;
    bool drained = false;  // the last read took all that the socket had
    while (!closed_ && !read_job_) {
        if (!consume_staging()) return;                                             // held, closed or failed
        const bool copies = past_cache_ && intake_.action == Intake::Action::take;  // detach() can have ended that
        if (in_payload_ && (in_place_ || copies)) {
            if (!(in_place_ ? finish_in_place() : copy_payload())) return;
            drained = false;
            budget -= std::min<std::size_t>(budget, header_.bytes);
            continue;
        }
        if (drained) return wait_readable();
        if (budget == 0) return restart_reading();
        if (write_job_ || hands_over(reads_bulk_)) return give(read_job_, &Lane::read_frame, &Lane::frame_read);
        Read read;
        work_here(reads_bulk_, [&] { read = read_once(); });
        if (!continues_reading(read.result)) return;
        drained = read.drained;
        // Small frames cost much more for each byte, and they all pass through the staging buffer.
        budget -= std::min(budget, read.result.bytes + kStagedByteCost * (staged_end_ - staged_begin_));
    }
}

/// Makes one call to the stream. Can run in a job.
Lane::Read Lane::read_once() {
    iovec parts[2] = {};
    std::size_t used = 0;
    std::size_t payload_room = in_payload_ ? header_.bytes - received_ : 0;
    if (payload_room > 0 && intake_.action == Intake::Action::take) {
        parts[used++] = {reads_into() + received_, payload_room};
    } else if (payload_room > 0) {
        payload_room = std::min(payload_room, kDrain);
        parts[used++] = {drain_buffer(kDrain), payload_room};
    }
    // Staging is empty, or holds less than a header at its front. A bulk frame is most likely followed by another one. Only the
    // header of that one is staged, so that its payload is not copied. Reads of shared memory cost no system call, so they never
    // stage more than a header.
    const bool drains_part = in_payload_ && received_ + payload_room < header_.bytes;
    const std::size_t next_head = kFrameHeaderBytes + (header_.planes != 0 ? wire::kPlainLengthBytes : 0);
    std::size_t stage = in_payload_ && header_.bytes >= kBulk ? next_head : kStaging;
    if (memory_) stage = kFrameHeaderBytes + (staged_end_ < kFrameHeaderBytes ? 0 : wire::kPlainLengthBytes);
    if (!drains_part) parts[used++] = {staging_.get() + staged_end_, stage - staged_end_};
    const StreamResult result = stream_.readv(
        {parts, used}, payload_room > 0 && intake_.owner && !intake_.attended && !packed_ ? Memory::program : Memory::library);
    if (!result.done()) return {result};
    read_.fetch_add(result.bytes, std::memory_order_relaxed);
    const std::size_t to_payload = std::min(result.bytes, payload_room);
    received_ += to_payload;
    staged_end_ += result.bytes - to_payload;
    if (in_payload_) sum_payload();
    return {result, encrypted() ? stream_.drained() : result.bytes < parts[0].iov_len + parts[1].iov_len};
}

/// False: the lane waits for its socket, or has failed.
bool Lane::continues_reading(const StreamResult &result) {
    switch (result.state) {
    case StreamResult::State::done: return true;
    case StreamResult::State::would_block: wait_readable(); break;
    case StreamResult::State::closed: fail("the other end closed the connection"); break;
    case StreamResult::State::failed:
        if (result.error == EFAULT && drop_unwritable()) return true;
        fail(result);
    }
    return false;
}

/// Takes frames out of the staging buffer until it holds less than a header. False: stop reading.
bool Lane::consume_staging() {
    PCCL_ASSERT(!read_job_);
    for (;;) {
        const std::size_t staged = staged_end_ - staged_begin_;
        if (in_payload_) {
            const std::size_t part = std::min(staged, header_.bytes - received_);
            if (part > 0 && intake_.action == Intake::Action::take) {
                std::memcpy(reads_into() + received_, staging_.get() + staged_begin_, part);
            }
            staged_begin_ += part;
            received_ += part;
            if (received_ < header_.bytes) break;
            if (!finish_payload()) return false;
        } else {
            if (staged < kFrameHeaderBytes) break;
            std::memcpy(&header_, staging_.get() + staged_begin_, kFrameHeaderBytes);
            if (!check_header()) return false;
            plain_ = header_;
            if (header_.planes != 0) {
                if (staged < kFrameHeaderBytes + wire::kPlainLengthBytes) break;
                plain_.planes = 0;
                plain_.bytes = plain_length(staging_.get() + staged_begin_ + kFrameHeaderBytes);
            }
            if (!accept_header()) return false;
            staged_begin_ += kFrameHeaderBytes;
        }
    }
    if (staged_begin_ > 0) {
        std::memmove(staging_.get(), staging_.get() + staged_begin_, staged_end_ - staged_begin_);
        staged_end_ -= staged_begin_;
        staged_begin_ = 0;
    }
    return true;
}

/// Checks the header without regard to the state of the link.
bool Lane::check_header() {
    if (header_.magic != wire::kFrameMagic || static_cast<int>(header_.kind) >= wire::kFrameKinds) {
        fail("not a PCCL frame: bad magic or kind");
        return false;
    }
    if (header_.header_checksum != kernel::checksum(&header_, wire::kHeaderChecked)) {
        fail("a frame header with a wrong checksum");
        return false;
    }
    if (header_.bytes > wire::kMaxChunkBytes) {
        fail("a frame of " + std::to_string(header_.bytes) + " bytes, beyond the limit");
        return false;
    }
    const bool known = header_.planes == 0 || (kernel::is_plane_count(header_.planes) && wire::may_be_compressed(header_.kind));
    if (!known || (header_.planes != 0 && header_.bytes <= wire::kPlainLengthBytes)) {
        fail("a frame with an invalid compression");
        return false;
    }
    return true;
}

/// The first frame of each end has what a system without reports on TCP needs.
void Lane::note_greeting() {
    constexpr std::uint32_t kLongestUs = 2'000'000;
    has_heartbeats_ = has_heartbeats_ || header_.hop != 0;
    if (!reports_tcp_health() && round_trip_ == Duration(0)) round_trip_ = Duration(std::min(header_.aux, kLongestUs));
}

bool Lane::accept_header() {
    if (header_.kind == wire::FrameKind::link_hello || header_.kind == wire::FrameKind::link_accept) note_greeting();
    if (header_.planes != 0 && (plain_.bytes <= header_.bytes || plain_.bytes > wire::kMaxChunkBytes)) {
        fail("a frame of " + std::to_string(header_.bytes) + " bytes with an invalid plain length of " +
             std::to_string(plain_.bytes));
        return false;
    }
    intake_ = handler_->on_header(*this, plain_);
    if (closed_) return false;
    switch (intake_.action) {
    case Intake::Action::hold:
        if (!held_since_) held_since_ = monotonic_now();
        held_ = true;
        return false;
    case Intake::Action::reject: {
        const std::string why = intake_.why;
        fail(why);
        return false;
    }
    case Intake::Action::take:
    case Intake::Action::drain: break;
    }
    held_since_.reset();
    in_payload_ = true;
    reads_bulk_ = plain_.bytes >= kBulk && !intake_.brief;
    began_ = header_.bytes >= kBulk ? monotonic_now() : Time{};
    packed_ = header_.planes != 0 && intake_.action == Intake::Action::take ? packed_memory(header_.bytes) : nullptr;
    // The checksum that this peer passes on must not be computed over memory that the program can change.
    unpacked_ = packed_ && intake_.owner ? packed_memory(plain_.bytes) : nullptr;
    unpacking_ = Unpacking::due;
    const bool in_memory = memory_ && !packed_ && header_.bytes > 0 && staged_end_ == staged_begin_ + kFrameHeaderBytes;
    in_place_ = in_memory && intake_.in_place && header_.bytes <= MemoryStream::kMaxWanted;
    past_cache_ = in_memory && intake_.past_cache && header_.bytes >= kBulk;
    received_ = 0;
    checksum_ = {};
    summed_ = 0;
    return true;
}

/// Adds the bytes just read to the checksum while they are in cache, except those at the end.
void Lane::sum_payload() {
    constexpr std::size_t kEnd = 64;  // the smallest number of bytes that finish() accepts
    if (kernel::looks_sampled(header_.checksum)) return;
    if (intake_.action != Intake::Action::take || (intake_.taker_checks && !packed_) || received_ < summed_ + kBulk) return;
    const std::size_t sure = std::min<std::size_t>(received_, header_.bytes - kEnd);
    const std::size_t grains = (sure - summed_) / kernel::Checksum::kGrain * kernel::Checksum::kGrain;
    checksum_.add(reads_into() + summed_, grains);
    summed_ += grains;
}

bool Lane::finish_payload() {
    in_payload_ = false;
    if (packed_) return finish_packed();
    const Intake intake = std::exchange(intake_, {});
    const std::byte *const read = intake.into;
    if (intake.action != Intake::Action::take) return true;
    const bool checked_here = header_.bytes > 0 && !intake.taker_checks;
    bool damaged = kernel::looks_sampled(header_.checksum)
                       ? !kernel::has_checksum(read, header_.bytes, header_.checksum)
                       : checked_here && checksum_.finish(read + summed_, header_.bytes - summed_) != header_.checksum;
    damaged = damaged || !handler_->on_frame(*this, plain_, intake.into, intake.keep);
    if (damaged && !closed_ && !handler_->on_damaged(*this, plain_)) {
        fail("a frame with a wrong checksum");
        return false;
    }
    return !closed_;
}

/// Processes the payload once all of it has arrived. False: stop reading.
bool Lane::finish_in_place() {
    const std::span<const std::byte> arrived = memory_->arrived();
    if (arrived.size() >= header_.bytes) {
        read_ += header_.bytes;
        intake_.into = const_cast<std::byte *>(arrived.data());
        intake_.keep = nullptr;
        const bool right = finish_payload();
        if (!closed_) memory_->skip(header_.bytes);
        return right;
    }
    return await_payload(header_.bytes);
}

/// The payload is processed in the shared memory, and these next bytes have not arrived. False: stop reading.
bool Lane::await_payload(std::size_t bytes) {
    if (memory_->ended() || memory_->broken()) {
        in_place_ = past_cache_ = false;  // the next read reports it
        return true;
    }
    memory_->want(bytes);
    wait_readable();
    return false;
}

/// Copies the payload from the shared memory past the cache, and computes its checksum on the way. False: stop reading.
bool Lane::copy_payload() {
    constexpr std::size_t kPiece = 16 << 10;       // fits the first-level cache
    constexpr std::size_t kChecked = 16 * kPiece;  // a check takes as long as a copy of some KiB
    for (std::size_t copied = 0; received_ < header_.bytes;) {
        const std::size_t left = header_.bytes - received_, piece = left < 2 * kPiece ? left : kPiece;
        const std::span<const std::byte> arrived = memory_->arrived();
        if (arrived.size() < piece) return await_payload(piece);
        const iovec rest{intake_.into + received_, left};
        if (intake_.owner && copied % kChecked == 0 && !can_write_ends({&rest, 1}, kChecked)) return drop_unwritable();
        if (piece < left && !kernel::looks_sampled(header_.checksum)) {
            checksum_.add(arrived.data(), piece);
            summed_ += piece;
        }
        kernel::copy_past_cache(rest.iov_base, arrived.data(), piece);
        memory_->skip(piece);
        copied += piece;
        received_ += piece;
        read_ += piece;
    }
    return finish_payload();
}

/// Verifies and decompresses the payload. `plain_` then has the checksum of the plain payload. Can run in a job.
void Lane::unpack_payload() {
    std::byte *const into = unpacked_ ? unpacked_.get() : intake_.into;
    const bool is_right = kernel::looks_sampled(header_.checksum)
                              ? kernel::has_checksum(packed_.get(), header_.bytes, header_.checksum)
                              : checksum_.finish(packed_.get() + summed_, header_.bytes - summed_) == header_.checksum;
    const bool is_unpacked = is_right && unpack(into, plain_.bytes, packed_.get(), header_.bytes, header_.planes);
    unpacking_ = is_unpacked ? Unpacking::done : is_right ? Unpacking::malformed : Unpacking::damaged;
    if (is_unpacked) plain_.checksum = kernel::checksum(into, plain_.bytes);
}

bool Lane::finish_packed() {
    const bool takes = intake_.action == Intake::Action::take;
    if (takes && unpacking_ == Unpacking::due) unpack_payload();
    const Intake intake = std::exchange(intake_, {});
    Buffer packed = std::exchange(packed_, nullptr);
    const Buffer unpacked = std::exchange(unpacked_, nullptr);
    if (!takes) return true;
    bool is_right = unpacking_ == Unpacking::done;
    if (is_right) {
        arrived_packed_ =
            std::make_shared<Packed>(Packed{std::move(packed), header_.bytes, header_.checksum, header_.planes, true});
        is_right = handler_->on_frame(*this, plain_, unpacked ? unpacked.get() : intake.into, unpacked ? unpacked : intake.keep);
        arrived_packed_.reset();
    }
    if (!is_right)
        fail(unpacking_ == Unpacking::malformed ? "a frame that cannot be decompressed" : "a frame with a wrong checksum");
    return !closed_;
}

// ------------------------------------------------------------------------------------------------------------------ writing --

void Lane::wait_writable() {
    waiting_to_write_ = true;
    if (local_health_) local_health_->full(monotonic_now());
    if (memory_) return wait_for_memory(waiting_to_write_);
    socket_.async_wait(Connection::Socket::wait_write, [self = shared_from_this()](const asio::error_code &error) {
        self->waiting_to_write_ = false;
        if (self->local_health_) self->local_health_->writable(monotonic_now());
        if (!error)
            self->kick();
        else if (error != asio::error::operation_aborted)
            self->fail(error.message());
    });
}

void Lane::kick() {
    if (closed_ || waiting_to_write_ || writing_) return;
    writing_ = true;
    const auto keep = shared_from_this();
    while (write_some(kGatherBytes) > 0) {
    }
    writing_ = false;
}

bool Lane::kick_once() {
    if (closed_ || waiting_to_write_ || writing_) return false;
    writing_ = true;
    const auto keep = shared_from_this();
    std::size_t put = write_some(kTiny);
    while (put > kGatherBytes + kFrameHeaderBytes)
        put = write_some(kGatherBytes);
    writing_ = false;
    return put > 0;
}

bool Lane::kick_one_frame() {
    if (closed_ || waiting_to_write_ || writing_) return false;
    writing_ = true;
    const auto keep = shared_from_this();
    const std::size_t put = write_some(kBulk);
    writing_ = false;
    return put > 0;
}

/// Makes one system call and returns the bytes written; 0: the socket is full, or no frame is left. Frames are gathered up to
/// `gather_bytes`. A large frame has a system call of its own, while its payload is still in cache.
std::size_t Lane::write_some(std::size_t gather_bytes) {
    if (write_job_) return 0;
    const auto needs_job = [this] { return read_job_ || hands_over(writes_bulk_); };
    if (!needs_job() && !flush_stream()) return 0;
    const bool took_all = gather(gather_bytes);
    if (closed_ || (sending_.empty() && !stream_.unsent())) return 0;
    if (needs_job()) {
        detached_ = false;
        give(write_job_, &Lane::write_frames, &Lane::frames_written);
        return 0;
    }
    StreamResult result;
    work_here(writes_bulk_, [&] {
        for (OutFrame &frame : sending_) {
            if (frame.make) seal(frame);
        }
        result = write_once();
    });
    if (!result.done()) return continues_writing(result) ? write_some(gather_bytes) : 0;
    retire_sent();
    return flush_stream() && !(took_all && sending_.empty()) ? result.bytes : 0;
}

/// True: the handler has no further frame.
bool Lane::gather(std::size_t bytes) {
    PCCL_ASSERT(!write_job_);
    std::size_t queued = 0;
    for (const auto &frame : sending_)
        queued += kFrameHeaderBytes + frame.header.bytes;
    while (sending_.size() < kGather && queued < bytes) {
        OutFrame frame;
        if (!handler_->next_frame(*this, frame)) return true;
        if (frame.header.bytes >= kBulk) frame.taken = monotonic_now();
        writes_bulk_ = frame.header.bytes >= kBulk && !frame.brief;
        if (!frame.make) seal(frame);
        queued += kFrameHeaderBytes + frame.header.bytes;
        sending_.push_back(std::move(frame));
    }
    return false;
}

void Lane::seal(OutFrame &frame) {
    frame.make_now();
    frame.header.header_checksum = kernel::checksum(&frame.header, wire::kHeaderChecked);
}

/// Makes one call to the stream. Can run in a job.
StreamResult Lane::write_once() {
    std::array<iovec, 2 * kGather> parts;
    std::size_t used = 0, skip = sent_;
    const auto add = [&](const void *begin, std::size_t bytes) {
        const std::size_t skipped = std::min(skip, bytes);
        skip -= skipped;
        if (skipped == bytes || used == parts.size()) return false;
        parts[used++] = {static_cast<std::byte *>(const_cast<void *>(begin)) + skipped, bytes - skipped};
        return true;
    };
    Memory memory = Memory::library;
    for (const OutFrame &frame : sending_) {
        add(&frame.header, kFrameHeaderBytes);
        if (add(frame.payload, frame.header.bytes) && frame.owner && !frame.attended) memory = Memory::program;
    }
    const StreamResult result = stream_.writev({parts.data(), used}, memory);
    sent_ += result.bytes;
    written_.fetch_add(result.bytes, std::memory_order_relaxed);
    return result;
}

void Lane::retire_sent() {
    PCCL_ASSERT(!is_out(write_job_));
    std::size_t done = 0;
    for (; done < sending_.size() && sent_ >= kFrameHeaderBytes + sending_[done].header.bytes; ++done) {
        sent_ -= kFrameHeaderBytes + sending_[done].header.bytes;
        handler_->on_sent(*this, sending_[done]);
    }
    sending_.erase(sending_.begin(), sending_.begin() + static_cast<std::ptrdiff_t>(done));
}

/// False: the lane waits for its socket, or has failed.
bool Lane::continues_writing(const StreamResult &result) {
    if (result.done() || (result.error == EFAULT && replace_unreadable())) return true;
    if (result.state == StreamResult::State::would_block)
        wait_writable();
    else
        fail(result);
    return false;
}

/// The program has freed memory that is being sent. Zeros are sent instead, so that the frames keep their lengths. The receiver
/// finds a wrong checksum and requests the frame again; then the operation fails with an error that names the buffer. False: all
/// of the memory is readable.
bool Lane::replace_unreadable() {
    bool found = false;
    for (OutFrame &frame : sending_) {
        if (!frame.owner) continue;
        Buffer copy(new std::byte[frame.header.bytes]);
        if (copy_carefully(copy.get(), frame.payload, frame.header.bytes)) continue;
        std::memset(copy.get(), 0, frame.header.bytes);
        frame.payload = copy.get();
        frame.keep = std::move(copy);
        frame.owner = nullptr;
        found = true;
    }
    return found;
}

/// The program has freed the memory that a payload is received into. False: the memory does not belong to the program.
bool Lane::drop_unwritable() {
    if (!in_payload_ || intake_.action != Intake::Action::take || !intake_.owner || packed_) return false;
    intake_ = {};
    handler_->on_unwritable(*this, plain_);
    return true;
}

std::optional<TcpHealth> Lane::health() {
    if (closed_) return std::nullopt;
    if (!local_health_) return tcp_health(socket_.native_handle());
    TcpHealth own = local_health_->health(monotonic_now(), round_trip_, acknowledged_bytes(outstanding_bytes()));
    if (!memory_) own.receiver_limited = {};  // a full socket is more often due to the path
    return own;
}

void Lane::close_off(Time now, std::optional<Duration> heartbeat) {
    if (write_job_) return;
    if (std::exchange(last_written_, written_bytes()) != written_) wrote_at_ = now;
    const bool closes_off = stream_.security() && written_ != closed_off_ && now - wrote_at_ >= kCloseOffAfter;
    if (waiting_to_write_ || !(closes_off || (heartbeat && now - wrote_at_ >= *heartbeat))) return;
    OutFrame empty;
    empty.header.kind = wire::FrameKind::op_open;  // of epoch 0, which every receiver ignores
    empty.header.header_checksum = kernel::checksum(&empty.header, wire::kHeaderChecked);
    sending_.push_back(std::move(empty));
    closed_off_ = written_ + kFrameHeaderBytes;
    kick();
}

void Lane::watch(Time now, Duration limit, bool forwarded) {
    forwarded = forwarded || has_heartbeats_;
    const Duration heartbeat = limit / kHeartbeatsPerLimit;
    if (!closed_) close_off(now, forwarded ? std::optional(heartbeat) : std::nullopt);
    if (!closed_ && forwarded) {
        silence_.observe(now, read_, held_ ? 0 : 1);
        unheard_ = silence_.stalled() >= limit + heartbeat + kLateHeartbeat;
        if (unheard_) return fail("nothing has come from the other peer for " + to_string(silence_.stalled()));
    }
    if (closed_ || written_ == at_rest_) return;
    if (local_health_) local_health_->observe(now, written_);
    const std::uint64_t outstanding = outstanding_bytes();
    stall_.observe(now, acknowledged_bytes(outstanding), outstanding);
    if (outstanding == 0) at_rest_ = written_;
    if (stall_.stalled() < limit) return;
    const auto state = health();
    if (!state || !state->awaits_ack || state->since_ack < limit) return;
    fail(std::to_string(outstanding) + " bytes were not acknowledged for " +
         to_string(std::min(stall_.stalled(), state->since_ack)) + " and retransmitted " +
         std::to_string(state->retransmissions) + " times: the path is dead in at least one direction");
}

std::uint64_t Lane::delivered_bytes(const std::optional<TcpHealth> &health) {
    const std::uint64_t now = health ? health->delivered : acknowledged_bytes(outstanding_bytes());
    return delivered_ = std::max(delivered_, now);  // the other end may discard bytes that it has out of order
}

void Lane::detach(const void *owner) {
    const bool sends = std::ranges::any_of(sending_, [&](const OutFrame &frame) { return frame.owner == owner; });
    if (sends && write_job_) {
        workers_->await(*write_job_);
        retire_sent();
        detached_ = true;
    }
    for (std::size_t i = 0; sends && i < sending_.size();) {
        OutFrame &frame = sending_[i];
        if (frame.owner != owner) {
            ++i;
        } else if (i == 0 && sent_ > 0) {
            // Its header is sent, so the receiver expects the rest.
            Buffer copy(new std::byte[frame.header.bytes]);
            std::memcpy(copy.get(), frame.payload, frame.header.bytes);
            frame.payload = copy.get();
            frame.keep = std::move(copy);
            frame.owner = nullptr;
            ++i;
        } else {
            sending_.erase(sending_.begin() + static_cast<std::ptrdiff_t>(i));
        }
    }
    if (!in_payload_ || intake_.owner != owner || intake_.action != Intake::Action::take) return;
    if (read_job_) workers_->await(*read_job_);
    intake_ = {};
}

}  // namespace pccl::peer
