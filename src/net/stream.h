// Bytes over a connected, non-blocking stream socket. The outcome of each call is a value; no call waits.
//
// This is the one place where the lanes of a link, a peer's control connection and the master's connections touch their sockets'
// bytes. A stream is plain TCP, or its bytes are encrypted, or they go through memory that two processes share. A
// Stream does not own its socket: the event loop that waits for the socket closes it.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string>

#include "net/socket_io.h"
#include "net/stream_layer.h"
#include "net/stream_security.h"

namespace pccl {

class Stream final {
public:
    /// Not connected.
    Stream();
    /// `security`: null for plain TCP. Otherwise call handshake() until it is done, before any other call.
    explicit Stream(int socket, std::unique_ptr<StreamSecurity> security = {});
    Stream(int socket, std::shared_ptr<StreamInput> input, std::shared_ptr<StreamOutput> output);
    Stream(Stream &&) noexcept;
    Stream &operator=(Stream &&) noexcept;
    ~Stream();

    /// For the side that has dialled: checks the connection. Returns 0 or an errno: ECONNREFUSED for a socket that is connected
    /// to itself, which happens where nothing listens (see outgoing.h). Such a socket ends at once when it is closed.
    [[nodiscard]] int check_dialled();

    /// Exchanges keys and proves identities, at both ends. Would_block: wait until the socket is readable, or writable if
    /// unsent(), and call again. Done at once over plain TCP.
    [[nodiscard]] StreamResult handshake();

    [[nodiscard]] StreamResult read(std::span<std::byte> into) {
        const iovec part{into.data(), into.size()};
        return readv({&part, 1});
    }
    [[nodiscard]] StreamResult write(std::span<const std::byte> from) {
        const iovec part{const_cast<std::byte *>(from.data()), from.size()};
        return writev({&part, 1});
    }
    /// The parts must not all be empty. Over plain TCP, at most one system call. `memory`: EFAULT is possible for Memory::program
    /// only; with encryption, inaccessible memory of the library ends the process.
    [[nodiscard]] StreamResult readv(std::span<const iovec> parts, Memory memory = Memory::library) {
        return input_ ? input_->readv(parts, memory) : read_socket(socket_, parts);
    }
    [[nodiscard]] StreamResult writev(std::span<const iovec> parts, Memory memory = Memory::library) {
        return output_ ? output_->writev(parts, memory) : write_socket(socket_, parts);
    }

    /// True if bytes that write() took are not in the socket yet. Call flush() when the socket is writable. Never over plain TCP.
    bool unsent() const { return output_ && output_->unsent(); }
    /// Sends these bytes. Done: there are none left.
    [[nodiscard]] StreamResult flush() { return output_ ? output_->flush() : StreamResult{StreamResult::State::done, 0, 0}; }
    /// True if read() returns bytes without waiting for the socket: a reader that stops before would_block must read again by
    /// itself. Never over plain TCP.
    bool buffered() const { return input_ && input_->buffered(); }
    /// With encryption: the last read() has returned all that had arrived, so the next one can wait for the socket.
    bool drained() const { return input_ && input_->drained(); }
    /// No more bytes will be written, and none are unsent(). The other end reads what was written, then `closed`.
    void end_writing();

    /// The text for a failed result.
    std::string reason(const StreamResult &result) const;
    /// Null without encryption.
    StreamSecurity *security() const { return security_.get(); }

    /// These hand over a half with its buffers and its key, after the handshake. The stream can then no longer read, or write.
    std::shared_ptr<StreamInput> take_input();
    std::shared_ptr<StreamOutput> take_output();

private:
    int socket_ = -1;
    std::shared_ptr<StreamSecurity> security_;
    std::shared_ptr<StreamInput> input_;    ///< It is null over plain TCP, and a RecordInput with encryption.
    std::shared_ptr<StreamOutput> output_;  ///< It is null over plain TCP, and a RecordOutput with encryption.
    bool shaken_ = false;
};

}  // namespace pccl
