// See memory_stream.h.
#include "net/memory_stream.h"

#include <array>
#include <cerrno>
#include <cstring>

#include "net/io_parts.h"
#include "system/mapped.h"
#include "system/pages.h"
#include "system/shared_memory.h"
#include "system/sockets.h"

namespace pccl {
namespace {

using State = StreamResult::State;

/// The memory: a control block for each direction, then the bytes of each. The offsets are multiples of all page sizes.
constexpr std::size_t kControl = std::size_t{64} << 10;
constexpr std::size_t kFile = 2 * (kControl + RingEnd::kBytes);
constexpr std::size_t kMapped = 2 * (kControl + 2 * RingEnd::kBytes);
/// The other end can work on the first bytes while this one copies the next.
constexpr std::size_t kPiece = std::size_t{32} << 10;
/// Memory of the program is checked for this many bytes at a time, because a check takes as long as a copy of some KiB.
constexpr std::size_t kChecked = 8 * kPiece;

StreamResult done(std::size_t bytes) { return {State::done, bytes, 0}; }
StreamResult fault() { return {State::failed, 0, EFAULT}; }

}  // namespace

std::unique_ptr<MemoryStream> MemoryStream::offer(int socket) {
    std::unique_ptr<MemoryStream> stream(new MemoryStream(socket));
    const Fd memory = sys::make_shared_memory(kFile, {{0, sizeof(RingControl)}, {kControl, sizeof(RingControl)}});
    if (!memory || !stream->map(memory.get(), true) || !sys::send_descriptor(socket, memory.get())) return nullptr;
    return stream;
}

std::unique_ptr<MemoryStream> MemoryStream::accept(int socket) { return std::unique_ptr<MemoryStream>(new MemoryStream(socket)); }

MemoryStream::~MemoryStream() {
    if (memory_) sys::unmap(memory_, kMapped);
}

/// `offered`: by this end, which writes to the first ring. False: nothing is mapped.
bool MemoryStream::map(int memory, bool offered) {
    constexpr sys::Region kFirst{2 * kControl, RingEnd::kBytes}, kSecond{kFirst.offset + kFirst.bytes, RingEnd::kBytes};
    memory_ = sys::map_regions(memory, {{0, 2 * kControl}, kFirst, kFirst, kSecond, kSecond});
    if (!memory_) return false;
    const auto control = [&](bool first) { return reinterpret_cast<RingControl *>(memory_ + (first ? 0 : kControl)); };
    const auto data = [&](bool first) { return memory_ + 2 * kControl + (first ? 0 : 2 * RingEnd::kBytes); };
    out_begin_ = data(offered);
    out_.emplace(control(offered), out_begin_);
    in_.emplace(control(!offered), data(!offered));
    return true;
}

bool MemoryStream::receive_memory() {
    const Fd memory = sys::receive_descriptor(socket_);
    if (!memory) return false;
    const bool right = sys::is_shared_memory(memory.get(), kFile);
    if (right && map(memory.get(), false)) return true;
    errno = right ? ENOMEM : EPROTO;
    return false;
}

StreamResult MemoryStream::take_signal() {
    if (!memory_ && !receive_memory())
        return {errno == EAGAIN ? State::would_block : State::failed, 0, errno == EAGAIN ? 0 : errno};
    std::array<char, 64> signals;
    for (;;) {
        const iovec part{signals.data(), signals.size()};
        const auto got = sys::receive(socket_, {&part, 1});
        if (got == std::ssize(signals)) continue;
        if (got > 0 || (got < 0 && errno == EAGAIN)) return {State::would_block, 0, 0};
        ended_ = true;
        return {State::closed, 0, 0};
    }
}

/// If the socket is full, the other end has more wake-ups than it needs. If it is closed, take_signal() reports that.
void MemoryStream::signal() const {
    char byte = 0;
    const iovec part{&byte, 1};
    sys::send(socket_, {&part, 1});
}

bool MemoryStream::sleep(bool reads, bool writes) {
    if (ended_) return !reads && !writes;
    if (!memory_) return true;
    const bool nothing = !reads || in_->sleep();
    const bool full = !writes || out_->sleep();
    return nothing && full;
}

void MemoryStream::wake() {
    if (!memory_) return;
    in_->wake();
    out_->wake();
}

void MemoryStream::skip(std::size_t bytes) {
    if (in_->release(bytes)) signal();
}

StreamResult MemoryStream::readv(std::span<const iovec> into, Memory memory) {
    if (!memory_) return {ended_ ? State::closed : State::would_block, 0, 0};
    in_->want(1);
    drained_ = false;
    const bool ended = ended_;  // if so, nothing is written after this
    IoParts parts(into);
    std::size_t moved = 0, checked = 0;
    for (;;) {
        const std::span<const std::byte> arrived = in_->arrived();
        if (arrived.empty() || parts.room() == 0) break;
        const std::size_t piece = std::min({arrived.size(), parts.room(), kPiece});
        if (memory == Memory::program && moved >= checked) {
            if (!can_write_ends(parts.left(), kChecked)) return moved > 0 ? done(moved) : fault();
            checked += kChecked;
        }
        moved += parts.copy_from(arrived.first(piece));
        skip(piece);
    }
    drained_ = parts.room() > 0;
    if (in_->broken()) return {State::failed, 0, EPROTO};
    if (moved > 0) return done(moved);
    return {ended ? State::closed : State::would_block, 0, 0};
}

/// Lets the system allocate the pages of the first pass through the ring. If they were allocated by an access, a lack of memory
/// would end the process.
bool MemoryStream::provide(std::span<std::byte> part) {
    const auto end = std::min(static_cast<std::size_t>(part.data() + part.size() - out_begin_), RingEnd::kBytes);
    if (end <= provided_) return true;
    const iovec pages{out_begin_ + provided_, end - provided_};
    if (!can_write({&pages, 1}, pages.iov_len)) return false;
    provided_ = end;
    return true;
}

StreamResult MemoryStream::writev(std::span<const iovec> from, Memory memory) {
    if (ended_) return {State::failed, 0, EPIPE};
    if (!memory_) return {State::would_block, 0, 0};
    IoParts parts(from);
    std::size_t moved = 0, checked = 0;
    while (parts.room() > 0) {
        const std::span<std::byte> room = out_->room();
        if (room.empty()) break;
        const std::size_t piece = std::min({room.size(), parts.room(), kPiece});
        if (memory == Memory::program && moved >= checked) {
            if (!can_read_ends(parts.left(), kChecked)) return moved > 0 ? done(moved) : fault();
            checked += kChecked;
        }
        if (!provide(room.first(piece))) return {State::failed, 0, ENOMEM};
        parts.copy_to(room.first(piece));
        if (out_->publish(piece)) signal();
        moved += piece;
    }
    if (out_->broken()) return {State::failed, 0, EPROTO};
    return {moved > 0 ? State::done : State::would_block, moved, 0};
}

}  // namespace pccl
