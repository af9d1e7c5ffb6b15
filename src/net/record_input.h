// The half of an encrypted Stream that reads records from a socket and opens them. One thread at a time uses it.
//
// Records are read into a buffer that the streams of a thread share, and are opened from there straight into the caller's memory.
// The input itself keeps only the records for which the caller had no room.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "net/io_parts.h"
#include "net/stream_layer.h"
#include "net/stream_security.h"

namespace pccl {

class RecordInput final : public StreamInput {
public:
    RecordInput(int socket, std::shared_ptr<RecordOpener> opener) : socket_(socket), opener_(std::move(opener)) {}

    /// The handshake is done. `arrived` has the bytes that came behind it.
    void begin(std::shared_ptr<RecordOpener> opener, std::vector<std::byte> arrived);
    /// Every later read fails.
    void fail() { state_ = Opened::State::failed; }

    StreamResult readv(std::span<const iovec> parts, Memory memory) override;
    /// A bad record, or the last one, can follow a good one in the same read. The socket does not report it again.
    bool buffered() const override { return is_over() || kept_begin_ < kept_.size() || opener_->buffered() > 0; }
    bool drained() const override { return emptied_ && !buffered(); }
    std::string read_failure() const override { return opener_->why(); }

private:
    using Opened = RecordOpener::Opened;

    bool is_over() const { return state_ == Opened::State::failed || state_ == Opened::State::ended; }
    std::size_t open(std::span<std::byte> &records, IoParts &parts);
    void keep(std::span<const std::byte> records);

    const int socket_;
    std::shared_ptr<RecordOpener> opener_;
    std::vector<std::byte> kept_;  ///< The bytes from `kept_begin_` on were received and are not opened yet.
    std::size_t kept_begin_ = 0;
    Opened::State state_ = Opened::State::needs_input;  ///< The outcome of the last attempt to open a record.
    bool emptied_ = false;                              ///< The last read of the socket got less than it asked for.
};

}  // namespace pccl
