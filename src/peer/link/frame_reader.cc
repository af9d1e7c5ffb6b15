// See frame_reader.h.
#include "peer/link/frame_reader.h"

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>
#include <utility>

#include "kernel/copy.h"
#include "kernel/planes.h"
#include "system/mapped.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::kFrameHeaderBytes;

namespace {

/// The staging buffer has room for a payload of 16 KiB and the small frames around it.
constexpr std::size_t kStagingBytes = std::size_t{17} << 10;
constexpr std::size_t kDrainBytes = std::size_t{64} << 10;
/// A lane reads this many bytes before the other lanes have their turn.
constexpr std::size_t kReadBudget = std::size_t{4} << 20;
/// A staged byte uses this much of the budget, so that a turn has at most about 1000 frames.
constexpr std::size_t kStagedByteCost = 64;

/// Returns kDrainBytes of memory for payloads that nobody wants.
std::byte *drain_buffer() {
    thread_local const std::unique_ptr<std::byte[]> buffer(new std::byte[kDrainBytes]);
    return buffer.get();
}

/// Returns the reason for which no link accepts this header, or an empty text if it is valid.
std::string fault_of_header(const FrameHeader &header) {
    if (header.magic != wire::kFrameMagic || static_cast<int>(header.kind) >= wire::kFrameKinds)
        return "not a PCCL frame: bad magic or kind";
    if (header.header_checksum != kernel::checksum(&header, wire::kHeaderChecked)) return "a frame header with a wrong checksum";
    if (header.bytes > wire::kMaxChunkBytes) return "a frame of " + std::to_string(header.bytes) + " bytes, beyond the limit";
    if (header.planes == 0) return {};
    const bool is_known = kernel::is_plane_count(header.planes) && wire::may_be_compressed(header.kind);
    if (!is_known || header.bytes <= wire::kPlainLengthBytes) return "a frame with an invalid compression";
    return {};
}

}  // namespace

FrameReader::FrameReader(std::shared_ptr<StreamInput> input, const LaneContext &context, OnGreeting on_greeting)
    : input_(std::move(input)), lends_(input_->lends()), context_(context), on_greeting_(std::move(on_greeting)),
      staging_(new std::byte[kStagingBytes]) {}

void FrameReader::close() {
    job_.stop();
    intake_ = {};
}

void FrameReader::detach(const void *owner) {
    if (!in_payload_ || intake_.owner != owner || !takes()) return;
    job_.await();
    intake_ = {};
}

FrameReader::Next FrameReader::fail(std::string why) {
    why_ = std::move(why);
    return Next::fail;
}

// --------------------------------------------------------------------------------------------------------------- the stream --

FrameReader::Next FrameReader::read() {
    std::size_t budget = kReadBudget;
    bool is_drained = false;
    while (!context_.closed && !job_.is_given()) {
        if (const Next next = consume_staging(); next != Next::proceed) return next;
        // After detach(), a payload has no destination to be copied to.
        if (in_payload_ && (way_ == Way::in_place || (way_ == Way::past_cache && takes()))) {
            const Next next = way_ == Way::in_place ? finish_in_place() : copy_past_cache();
            if (next != Next::proceed) return next;
            is_drained = false;
            budget -= std::min<std::size_t>(budget, header_.bytes);
            continue;
        }
        if (is_drained) return Next::await_input;
        if (budget == 0) return Next::yield;
        // A header is read here even after a bulk frame, because it can belong to a brief call.
        if (in_payload_ && is_worth_job_ && job_.hands_over()) return Next::hand_over;
        job_.work_here(is_worth_job_, [&] { is_drained = read_once(); });
        if (const Next next = follow_result(); next != Next::proceed) return next;
        // Small frames cost much more for each byte, and they all pass through the staging buffer.
        budget -= std::min(budget, result_.bytes + kStagedByteCost * (staged_end_ - staged_begin_));
    }
    return Next::rest;
}

/// Makes one call to the stream, and leaves its outcome in `result_`. Returns true if it took all that the stream had. It can run
/// in the job.
bool FrameReader::read_once() {
    std::array<iovec, 2> parts{};
    std::size_t used = 0;
    std::size_t payload_room = in_payload_ ? header_.bytes - received_ : 0;
    if (payload_room > 0 && takes()) {
        parts[used++] = {destination() + received_, payload_room};
    } else if (payload_room > 0) {
        payload_room = std::min(payload_room, kDrainBytes);
        parts[used++] = {drain_buffer(), payload_room};
    }
    const bool reaches_next_frame = !in_payload_ || received_ + payload_room == header_.bytes;
    if (reaches_next_frame) parts[used++] = {staging_.get() + staged_end_, staging_room()};
    const bool is_of_program = payload_room > 0 && intake_.owner && !intake_.attended && !packed_;
    result_ = input_->readv({parts.data(), used}, is_of_program ? Memory::program : Memory::library);
    if (!result_.done()) return false;
    read_bytes_.fetch_add(result_.bytes, std::memory_order_relaxed);
    const std::size_t to_payload = std::min(result_.bytes, payload_room);
    received_ += to_payload;
    staged_end_ += result_.bytes - to_payload;
    if (in_payload_) sum_payload();
    return input_->drained();
}

/// Returns the number of bytes that the next read may stage. The buffer is empty, or holds less than a header at its front.
std::size_t FrameReader::staging_room() const {
    // A bulk frame is most likely followed by another one. Only the header of that one is staged, so that its payload is not
    // copied.
    if (!lends_ && in_payload_ && header_.bytes >= kBulkBytes)
        return kFrameHeaderBytes + (header_.planes != 0 ? wire::kPlainLengthBytes : 0) - staged_end_;
    // A stream that lends its bytes needs no system call for a read. A payload that a worker will probably read is left to it.
    if (lends_ || (is_worth_job_ && uses_workers_))
        return kFrameHeaderBytes + (staged_end_ < kFrameHeaderBytes ? 0 : wire::kPlainLengthBytes) - staged_end_;
    return kStagingBytes - staged_end_;
}

FrameReader::Next FrameReader::follow_result() {
    switch (result_.state) {
    case StreamResult::State::done: return Next::proceed;
    case StreamResult::State::would_block: return Next::await_input;
    case StreamResult::State::closed: return fail("the other end closed the connection");
    case StreamResult::State::failed: break;
    }
    return result_.error == EFAULT && drop_unwritable() ? Next::proceed : fail(reason_of(*input_, result_));
}

/// Drains the rest of a payload whose destination the program has freed. Returns false if the destination is not the program's.
bool FrameReader::drop_unwritable() {
    if (!in_payload_ || !takes() || !intake_.owner || packed_) return false;
    intake_ = {};
    context_.handler->on_unwritable(context_.lane, plain_);
    return true;
}

// ------------------------------------------------------------------------------------------------------------------ the job --

void FrameReader::hand_over(std::shared_ptr<void> lane, std::function<void()> then) {
    const auto work = [this] { read_in_job(); };
    job_.give(std::move(lane), LaneJob::Prefers::previous_worker, work, std::move(then));
}

/// Reads the rest of the payload and the next header, as far as they have arrived, and decompresses the payload.
void FrameReader::read_in_job() {
    do {
        read_once();
    } while (result_.done() && (lacks_payload() || staged_end_ < kFrameHeaderBytes));
    if (!lacks_payload() && packed_ && takes()) unpack_payload();
}

FrameReader::Next FrameReader::read_after_job() {
    // The fault does not matter if the owner has detached its memory since.
    const bool was_detached = result_.error == EFAULT && !takes();
    Next next = consume_staging();
    if (next == Next::proceed && !was_detached) next = follow_result();
    return next == Next::proceed ? read() : next;
}

// ------------------------------------------------------------------------------------------------------------------ headers --

/// Takes frames out of the staging buffer until it holds less than a header.
FrameReader::Next FrameReader::consume_staging() {
    PCCL_ASSERT(!job_.is_given());
    for (;;) {
        const std::byte *const staged = staging_.get() + staged_begin_;
        const std::size_t staged_bytes = staged_end_ - staged_begin_;
        if (in_payload_) {
            const std::size_t part = std::min(staged_bytes, header_.bytes - received_);
            if (part > 0 && takes()) std::memcpy(destination() + received_, staged, part);
            staged_begin_ += part;
            received_ += part;
            if (lacks_payload()) break;
            if (const Next next = finish_payload(); next != Next::proceed) return next;
            continue;
        }
        if (staged_bytes < kFrameHeaderBytes) break;
        std::memcpy(&header_, staged, kFrameHeaderBytes);
        if (std::string fault = fault_of_header(header_); !fault.empty()) return fail(std::move(fault));
        plain_ = header_;
        if (header_.planes != 0) {
            if (staged_bytes < kFrameHeaderBytes + wire::kPlainLengthBytes) break;
            plain_.planes = 0;
            plain_.bytes = plain_length(staged + kFrameHeaderBytes);
        }
        if (const Next next = accept_header(); next != Next::proceed) return next;
        staged_begin_ += kFrameHeaderBytes;
        begin_payload();
    }
    if (staged_begin_ > 0) {
        std::memmove(staging_.get(), staging_.get() + staged_begin_, staged_end_ - staged_begin_);
        staged_end_ -= staged_begin_;
        staged_begin_ = 0;
    }
    return Next::proceed;
}

/// Asks the handler where the payload goes.
FrameReader::Next FrameReader::accept_header() {
    if (header_.kind == wire::FrameKind::link_hello || header_.kind == wire::FrameKind::link_accept) on_greeting_(header_);
    if (header_.planes != 0 && (plain_.bytes <= header_.bytes || plain_.bytes > wire::kMaxChunkBytes)) {
        return fail("a frame of " + std::to_string(header_.bytes) + " bytes with an invalid plain length of " +
                    std::to_string(plain_.bytes));
    }
    intake_ = context_.handler->on_header(context_.lane, plain_);
    if (context_.closed) return Next::rest;
    if (intake_.action == Intake::Action::reject) return fail(intake_.why);
    if (intake_.action == Intake::Action::hold) {
        if (!held_since_) held_since_ = monotonic_now();
        is_held_ = true;
        return Next::rest;
    }
    held_since_.reset();
    return Next::proceed;
}

// ----------------------------------------------------------------------------------------------------------------- payloads --

void FrameReader::begin_payload() {
    in_payload_ = true;
    is_worth_job_ = plain_.bytes >= kBulkBytes && !intake_.brief;
    uses_workers_ = job_.hands_over();
    began_ = header_.bytes >= kBulkBytes ? monotonic_now() : Time{};
    received_ = 0;
    checksum_ = {};
    summed_ = 0;
    packed_ = header_.planes != 0 && takes() ? packed_memory(header_.bytes) : nullptr;
    // The checksum that this peer passes on must not be computed over memory that the program can change.
    unpacked_ = packed_ && intake_.owner ? packed_memory(plain_.bytes) : nullptr;
    unpacking_ = Unpacking::due;

    way_ = Way::read;
    const bool is_lent = lends_ && !packed_ && header_.bytes > 0 && staged_begin_ == staged_end_;
    if (is_lent && intake_.in_place && header_.bytes <= input_->most_wanted())
        way_ = Way::in_place;
    else if (is_lent && intake_.past_cache && header_.bytes >= kBulkBytes)
        way_ = Way::past_cache;
}

/// Adds the bytes just read to the checksum while they are in the cache, except those at the end. It can run in the job.
void FrameReader::sum_payload() {
    constexpr std::size_t kLeastRest = 64;  // Checksum::finish() accepts no fewer bytes.
    if (kernel::looks_sampled(header_.checksum)) return;
    if (!takes() || (intake_.taker_checks && !packed_) || received_ < summed_ + kBulkBytes) return;
    const std::size_t end = std::min<std::size_t>(received_, header_.bytes - kLeastRest);
    const std::size_t bytes = (end - summed_) / kernel::Checksum::kGrain * kernel::Checksum::kGrain;
    checksum_.add(destination() + summed_, bytes);
    summed_ += bytes;
}

/// Completes the checksum of `payload`, which has arrived, and compares it with the header's.
bool FrameReader::has_right_checksum(const std::byte *payload) {
    if (kernel::looks_sampled(header_.checksum)) return kernel::has_checksum(payload, header_.bytes, header_.checksum);
    return checksum_.finish(payload + summed_, header_.bytes - summed_) == header_.checksum;
}

FrameReader::Next FrameReader::finish_payload() {
    in_payload_ = false;
    if (packed_) return finish_packed();
    const Intake intake = std::exchange(intake_, {});
    if (intake.action != Intake::Action::take) return Next::proceed;
    const bool is_checked_here = kernel::looks_sampled(header_.checksum) || (header_.bytes > 0 && !intake.taker_checks);
    const bool is_right = (!is_checked_here || has_right_checksum(intake.into)) &&
                          context_.handler->on_frame(context_.lane, plain_, intake.into, intake.keep);
    if (!is_right && !context_.closed && !context_.handler->on_damaged(context_.lane, plain_))
        return fail("a frame with a wrong checksum");
    return context_.closed ? Next::rest : Next::proceed;
}

/// Delivers the payload in the stream's memory, once all of it has arrived.
FrameReader::Next FrameReader::finish_in_place() {
    const std::span<const std::byte> arrived = input_->arrived();
    if (arrived.size() < header_.bytes) return await_lent(header_.bytes);
    read_bytes_.fetch_add(header_.bytes, std::memory_order_relaxed);
    intake_.into = const_cast<std::byte *>(arrived.data());
    intake_.keep = nullptr;
    const Next next = finish_payload();
    if (!context_.closed) input_->skip(header_.bytes);
    return next;
}

/// Copies the payload from the stream's memory past the cache, and computes its checksum on the way.
FrameReader::Next FrameReader::copy_past_cache() {
    constexpr std::size_t kPiece = std::size_t{16} << 10;  // A piece fits the first-level cache.
    constexpr std::size_t kChecked = 16 * kPiece;          // A check of the pages takes as long as a copy of some KiB.
    for (std::size_t copied = 0; lacks_payload();) {
        const std::size_t left = header_.bytes - received_;
        const std::size_t piece = left < 2 * kPiece ? left : kPiece;
        const std::span<const std::byte> arrived = input_->arrived();
        if (arrived.size() < piece) return await_lent(piece);
        const iovec rest{intake_.into + received_, left};
        if (intake_.owner && copied % kChecked == 0 && !can_write_ends({&rest, 1}, kChecked)) {
            drop_unwritable();
            return Next::proceed;
        }
        if (piece < left && !kernel::looks_sampled(header_.checksum)) {
            checksum_.add(arrived.data(), piece);
            summed_ += piece;
        }
        kernel::copy_past_cache(rest.iov_base, arrived.data(), piece);
        input_->skip(piece);
        copied += piece;
        received_ += piece;
        read_bytes_.fetch_add(piece, std::memory_order_relaxed);
    }
    return finish_payload();
}

/// Waits until the stream can lend the next `bytes` bytes of the payload.
FrameReader::Next FrameReader::await_lent(std::size_t bytes) {
    if (input_->stopped()) {
        way_ = Way::read;  // The next read reports the reason.
        return Next::proceed;
    }
    input_->want(bytes);
    return Next::await_input;
}

/// Verifies and decompresses the payload. `plain_` then has the checksum of the plain payload. It can run in the job.
void FrameReader::unpack_payload() {
    std::byte *const into = unpacked_ ? unpacked_.get() : intake_.into;
    if (!has_right_checksum(packed_.get())) {
        unpacking_ = Unpacking::damaged;
    } else if (!unpack(into, plain_.bytes, packed_.get(), header_.bytes, header_.planes)) {
        unpacking_ = Unpacking::malformed;
    } else {
        unpacking_ = Unpacking::done;
        plain_.checksum = kernel::checksum(into, plain_.bytes);
    }
}

FrameReader::Next FrameReader::finish_packed() {
    if (takes() && unpacking_ == Unpacking::due) unpack_payload();
    const Intake intake = std::exchange(intake_, {});
    Buffer packed = std::exchange(packed_, nullptr);
    const Buffer unpacked = std::exchange(unpacked_, nullptr);
    if (intake.action != Intake::Action::take) return Next::proceed;
    if (unpacking_ == Unpacking::malformed) return fail("a frame that cannot be decompressed");
    if (unpacking_ == Unpacking::damaged) return fail("a frame with a wrong checksum");
    arrived_packed_ = std::make_shared<Packed>(Packed{std::move(packed), header_.bytes, header_.checksum, header_.planes, true});
    std::byte *const payload = unpacked ? unpacked.get() : intake.into;
    const bool is_right = context_.handler->on_frame(context_.lane, plain_, payload, unpacked ? unpacked : intake.keep);
    arrived_packed_.reset();
    if (!is_right) return fail("a frame with a wrong checksum");
    return context_.closed ? Next::rest : Next::proceed;
}

}  // namespace pccl::peer
