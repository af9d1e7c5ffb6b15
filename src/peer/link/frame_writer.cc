// See frame_writer.h.
#include "peer/link/frame_writer.h"

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>
#include <utility>

#include "kernel/hash.h"
#include "system/careful_copy.h"

namespace pccl::peer {

namespace {

/// One call to the stream takes at most this many frames.
constexpr std::size_t kGatheredFrames = 8;

std::size_t bytes_on_wire(const OutFrame &frame) { return wire::kFrameHeaderBytes + frame.header.bytes; }

std::size_t bytes_on_wire(const std::vector<OutFrame> &frames) {
    std::size_t bytes = 0;
    for (const OutFrame &frame : frames)
        bytes += bytes_on_wire(frame);
    return bytes;
}

/// Makes the payload if that is still due, and computes the checksum of the header.
void complete_frame(OutFrame &frame) {
    frame.make_now();
    frame.header.header_checksum = kernel::checksum(&frame.header, wire::kHeaderChecked);
}

/// Makes the frame send `copy` instead of its owner's memory.
void replace_payload(OutFrame &frame, Buffer copy) {
    frame.payload = copy.get();
    frame.keep = std::move(copy);
    frame.owner = nullptr;
}

}  // namespace

FrameWriter::FrameWriter(std::shared_ptr<StreamOutput> output, const LaneContext &context)
    : output_(std::move(output)), context_(context) {}

void FrameWriter::close() {
    job_.stop();
    frames_.clear();
}

FrameWriter::Next FrameWriter::write(std::size_t gather_bytes) {
    if (job_.is_given()) return Next::rest;
    for (;;) {
        if (const Next next = needs_job() ? Next::proceed : flush(); next != Next::proceed) return next;
        const bool took_all = gather(gather_bytes);
        if (context_.closed || (frames_.empty() && !output_->unsent())) return Next::rest;
        if (needs_job()) return Next::hand_over;
        job_.work_here(is_worth_job_, [this] {
            make_payloads();
            write_once();
        });
        if (result_.done()) {
            retire_sent();
            const Next next = flush();
            return next == Next::proceed && took_all && frames_.empty() ? Next::rest : next;
        }
        if (const Next next = follow_result(); next != Next::proceed) return next;
    }
}

/// Pulls frames until they have `bytes` bytes. Returns true if the handler has no further frame.
bool FrameWriter::gather(std::size_t bytes) {
    PCCL_ASSERT(!job_.is_given());
    for (std::size_t queued = bytes_on_wire(frames_); frames_.size() < kGatheredFrames && queued < bytes;) {
        OutFrame frame;
        if (!context_.handler->next_frame(context_.lane, frame)) return true;
        const bool is_bulk = frame.header.bytes >= kBulkBytes;
        if (is_bulk) frame.taken = monotonic_now();
        is_worth_job_ = is_bulk && !frame.brief;
        if (!frame.make) complete_frame(frame);
        queued += bytes_on_wire(frame);
        frames_.push_back(std::move(frame));
    }
    return false;
}

void FrameWriter::add_empty_frame() {
    PCCL_ASSERT(!job_.is_given());
    OutFrame empty;
    empty.header.kind = wire::FrameKind::op_open;  // Its epoch is 0, which no view has.
    complete_frame(empty);
    frames_.push_back(std::move(empty));
}

/// Makes the payloads that the handler has left to the thread that writes them. It can run in the job.
void FrameWriter::make_payloads() {
    for (OutFrame &frame : frames_) {
        if (frame.make) complete_frame(frame);
    }
}

/// Makes one call to the stream, and leaves its outcome in `result_`. It can run in the job.
void FrameWriter::write_once() {
    std::array<iovec, 2 * kGatheredFrames> parts;
    std::size_t used = 0;
    std::size_t skip = sent_;
    const auto add = [&](const void *begin, std::size_t bytes) {
        const std::size_t skipped = std::min(skip, bytes);
        skip -= skipped;
        if (skipped == bytes || used == parts.size()) return false;
        parts[used++] = {static_cast<std::byte *>(const_cast<void *>(begin)) + skipped, bytes - skipped};
        return true;
    };
    Memory memory = Memory::library;
    for (const OutFrame &frame : frames_) {
        add(&frame.header, wire::kFrameHeaderBytes);
        if (add(frame.payload, frame.header.bytes) && frame.owner && !frame.attended) memory = Memory::program;
    }
    result_ = output_->writev({parts.data(), used}, memory);
    sent_ += result_.bytes;
    written_bytes_.fetch_add(result_.bytes, std::memory_order_relaxed);
}

/// Sends the bytes that the stream has taken and the socket has not.
FrameWriter::Next FrameWriter::flush() {
    if (!output_->unsent()) return Next::proceed;
    result_ = output_->flush();
    return follow_result();
}

FrameWriter::Next FrameWriter::follow_result() {
    if (result_.done() || (result_.error == EFAULT && replace_unreadable())) return Next::proceed;
    return result_.state == StreamResult::State::would_block ? Next::await_room : Next::fail;
}

void FrameWriter::retire_sent() {
    auto unsent = frames_.begin();
    for (; unsent != frames_.end() && sent_ >= bytes_on_wire(*unsent); ++unsent) {
        sent_ -= bytes_on_wire(*unsent);
        context_.handler->on_sent(context_.lane, *unsent);
    }
    frames_.erase(frames_.begin(), unsent);
}

void FrameWriter::hand_over(std::shared_ptr<void> lane, std::function<void()> then) {
    was_detached_ = false;
    const auto work = [this] { write_in_job(); };
    job_.give(std::move(lane), LaneJob::Prefers::delivering_worker, work, std::move(then));
}

/// Writes all frames that were pulled, as far as the stream takes them.
void FrameWriter::write_in_job() {
    make_payloads();
    const std::size_t bytes = bytes_on_wire(frames_);
    result_ = output_->flush();
    while (result_.done() && sent_ < bytes)
        write_once();
    if (result_.done()) result_ = output_->flush();
}

FrameWriter::Next FrameWriter::finish_job() {
    retire_sent();
    // The fault does not matter if the owner has detached its memory since.
    return result_.error == EFAULT && was_detached_ ? Next::proceed : follow_result();
}

/// Sends zeros in place of memory that the program has freed, so that the frames keep their lengths. The receiver finds a wrong
/// checksum and requests the frame again; the operation then fails with an error that names the buffer. Returns false if all of
/// the memory is readable.
bool FrameWriter::replace_unreadable() {
    bool found = false;
    for (OutFrame &frame : frames_) {
        if (!frame.owner) continue;
        Buffer copy(new std::byte[frame.header.bytes]);
        if (copy_carefully(copy.get(), frame.payload, frame.header.bytes)) continue;
        std::memset(copy.get(), 0, frame.header.bytes);
        replace_payload(frame, std::move(copy));
        found = true;
    }
    return found;
}

void FrameWriter::detach(const void *owner) {
    const auto is_of_owner = [owner](const OutFrame &frame) { return frame.owner == owner; };
    if (std::ranges::none_of(frames_, is_of_owner)) return;
    if (job_.is_given()) {
        job_.await();
        retire_sent();
        was_detached_ = true;
    }
    // The receiver expects the rest of a frame that has begun.
    if (sent_ > 0 && is_of_owner(frames_.front())) {
        OutFrame &frame = frames_.front();
        Buffer copy(new std::byte[frame.header.bytes]);
        std::memcpy(copy.get(), frame.payload, frame.header.bytes);
        replace_payload(frame, std::move(copy));
    }
    std::erase_if(frames_, is_of_owner);
}

}  // namespace pccl::peer
