// A stream of bytes from one process to another of the same host, through memory that both have mapped. One thread writes, and
// one thread of the other process reads. No call waits, and none makes a system call.
//
// An end does not trust the other one: it keeps its own position, checks the position that the other end reports, and reads
// every byte once.
//
// Sleeping: an end that is about to sleep says so in the ring, and then looks at the ring once more. The other end, after it has
// moved bytes, looks whether it must be woken up. Each of them does its two steps in a total order (seq_cst fences), so at least
// one sees what the other has done.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <span>

namespace pccl {

/// The part of the shared memory that both ends access. All zero: an empty ring.
struct RingControl {
    static constexpr std::size_t kCacheLine = 64;

    // The writer's.
    alignas(kCacheLine) std::atomic<std::uint64_t> written;  ///< position: bytes since the beginning
    std::atomic<std::uint64_t> origin;                       ///< a position whose byte is at the front of the memory
    alignas(kCacheLine) std::atomic<std::uint32_t> writer_sleeps;
    // The reader's.
    alignas(kCacheLine) std::atomic<std::uint64_t> read;
    alignas(kCacheLine) std::atomic<std::uint32_t> reader_sleeps;
};
static_assert(std::atomic<std::uint64_t>::is_always_lock_free, "the processes share no locks");

/// The common part of both ends.
class RingEnd {
public:
    /// Bytes of a ring. It holds a large chunk while the next one is written. With a quarter of this, 64 MiB take 15 % longer.
    static constexpr std::size_t kBytes = std::size_t{1024} << 10;

    /// True if the other end has reported a position that is impossible.
    bool broken() const { return broken_; }

protected:
    /// `data`: kBytes that are mapped twice in succession, so that no span of the ring has a gap.
    RingEnd(RingControl *control, std::byte *data) : control_(control), data_(data) {}

    /// The number of bytes between two positions, if it is possible.
    std::size_t between(std::uint64_t read, std::uint64_t written) {
        const std::uint64_t bytes = written - read;
        if (bytes <= kBytes) return static_cast<std::size_t>(bytes);
        broken_ = true;
        return 0;
    }
    static bool must_wake(std::atomic<std::uint32_t> &sleeps) {
        std::atomic_thread_fence(std::memory_order_seq_cst);
        return sleeps.load(std::memory_order_relaxed) != 0 && sleeps.exchange(0, std::memory_order_relaxed) != 0;
    }
    static void set_sleeping(std::atomic<std::uint32_t> &sleeps) {
        sleeps.store(1, std::memory_order_relaxed);
        std::atomic_thread_fence(std::memory_order_seq_cst);
    }

    RingControl *control_;
    std::byte *data_;
    bool broken_ = false;
};

class RingWriter : public RingEnd {
public:
    RingWriter(RingControl *control, std::byte *data) : RingEnd(control, data) {}

    /// Memory for the next bytes. When the other end has read everything, it begins at the front again, so that short messages
    /// use the same few cache lines each time.
    std::span<std::byte> room() {
        const std::size_t unread = this->unread();
        if (broken_) return {};
        if (unread == 0 && written_ != origin_) control_->origin.store(origin_ = written_, std::memory_order_relaxed);
        return {data_ + (written_ - origin_) % kBytes, kBytes - unread};
    }
    /// The first bytes of room() are written. True: the reader sleeps and must be woken up.
    [[nodiscard]] bool publish(std::size_t bytes) {
        written_ += bytes;
        control_->written.store(written_, std::memory_order_release);
        return must_wake(control_->reader_sleeps);
    }
    /// Bytes that the other end has not read.
    std::size_t unread() { return between(control_->read.load(std::memory_order_acquire), written_); }
    /// Whether a writer that waits for room should write again.
    bool ready() { return unread() <= kBytes - kWorthWaking || broken_; }

    /// The thread is about to sleep. False: it must not, because the ring is ready.
    [[nodiscard]] bool sleep() {
        set_sleeping(control_->writer_sleeps);
        return !ready();
    }
    void wake() { control_->writer_sleeps.store(0, std::memory_order_relaxed); }

    /// A writer that waits is woken up when this much is free, and not for each byte.
    static constexpr std::size_t kWorthWaking = kBytes / 4;

private:
    std::uint64_t written_ = 0, origin_ = 0;
};

class RingReader : public RingEnd {
public:
    RingReader(RingControl *control, std::byte *data) : RingEnd(control, data) {}

    /// The bytes that have arrived. The other process can change them at any time.
    std::span<const std::byte> arrived() {
        const std::size_t bytes = between(read_, control_->written.load(std::memory_order_acquire));
        if (bytes == 0) return {};
        const std::uint64_t origin = control_->origin.load(std::memory_order_relaxed);
        return {data_ + (read_ - origin) % kBytes, bytes};
    }
    /// The first bytes of arrived() are read. True: the writer sleeps and must be woken up.
    [[nodiscard]] bool release(std::size_t bytes) {
        read_ += bytes;
        control_->read.store(read_, std::memory_order_release);
        const std::uint64_t unread = control_->written.load(std::memory_order_relaxed) - read_;
        return unread <= kBytes - RingWriter::kWorthWaking && must_wake(control_->writer_sleeps);
    }
    /// The number of bytes for which a reader waits, 1 at the beginning.
    void want(std::size_t bytes) { wanted_ = bytes; }
    bool ready() { return control_->written.load(std::memory_order_acquire) - read_ >= wanted_; }

    /// The thread is about to sleep. False: it must not, because the ring is ready.
    [[nodiscard]] bool sleep() {
        set_sleeping(control_->reader_sleeps);
        return !ready();
    }
    void wake() { control_->reader_sleeps.store(0, std::memory_order_relaxed); }

private:
    std::uint64_t read_ = 0;
    std::size_t wanted_ = 1;
};

}  // namespace pccl
