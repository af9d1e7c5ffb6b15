// A Stream between two processes of one host: its bytes go through memory that both have mapped (memory_ring.h), and its socket,
// a Unix socket, carries the memory at the beginning, wake-ups, and the end of the connection.
//
// An end that is awake looks at the memory by itself. Before its thread waits for the socket, it must announce that with sleep();
// the other end then writes a byte to the socket when there is something to do.
#pragma once

#include <memory>
#include <optional>
#include <span>

#include "base/fd.h"
#include "net/memory_ring.h"
#include "net/stream_layer.h"
#include "system/types.h"

namespace pccl {

class MemoryStream final : public StreamInput, public StreamOutput {
public:
    /// For the end that has dialled: provides the memory. Null: the system refuses; errno is set. `socket`: as from
    /// connect_locally().
    static std::unique_ptr<MemoryStream> offer(int socket);
    /// For the other end. The memory has not arrived yet: until take_signal() has received it, nothing can be read or written.
    static std::unique_ptr<MemoryStream> accept(int socket);
    ~MemoryStream() override;
    MemoryStream(const MemoryStream &) = delete;
    MemoryStream &operator=(const MemoryStream &) = delete;

    StreamResult readv(std::span<const iovec> parts, Memory memory) override;
    StreamResult writev(std::span<const iovec> parts, Memory memory) override;

    /// Call it whenever the socket is readable. Would_block: the connection is in order. Closed: the other end has closed it, and
    /// readv() returns what is left. Failed: the first message did not contain the right memory.
    [[nodiscard]] StreamResult take_signal();
    /// Whether a reader or a writer that got would_block should try again.
    bool readable() { return ended_ || (memory_ && in_->ready()); }
    bool writable() { return ended_ || (memory_ && out_->ready()); }
    /// The thread will wait for the socket. `reads`, `writes`: what it waits for. False: it must not, because that is possible
    /// now.
    [[nodiscard]] bool sleep(bool reads, bool writes);
    void wake();

    bool drained() const override { return drained_; }
    bool lends() const override { return true; }
    std::span<const std::byte> arrived() override { return memory_ ? in_->arrived() : std::span<const std::byte>(); }
    void skip(std::size_t bytes) override;
    void want(std::size_t bytes) override { in_->want(bytes); }
    std::size_t most_wanted() const override { return kMaxWanted; }
    bool stopped() const override { return ended() || broken(); }
    static constexpr std::size_t kMaxWanted = RingEnd::kBytes - RingWriter::kWorthWaking;
    /// The other end has closed the connection. It has reported an impossible position.
    bool ended() const { return ended_; }
    bool broken() const { return memory_ && in_->broken(); }

    /// Bytes that were written, and that the other end has not read.
    std::size_t unread() { return memory_ ? out_->unread() : 0; }

private:
    explicit MemoryStream(int socket) : socket_(socket) {}
    bool map(int memory, bool offered);
    bool receive_memory();
    void signal() const;
    bool provide(std::span<std::byte> part);

    const int socket_;
    std::byte *memory_ = nullptr;
    std::optional<RingReader> in_;   ///< set once the memory is mapped
    std::optional<RingWriter> out_;  ///< likewise
    std::byte *out_begin_ = nullptr;
    std::size_t provided_ = 0;  ///< bytes from `out_begin_` on whose pages exist
    bool ended_ = false;        ///< the other end has closed the socket
    bool drained_ = false;      ///< the last readv() had room for more bytes than it got
};

}  // namespace pccl
