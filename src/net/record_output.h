// The half of an encrypted Stream that seals records and writes them to a socket. One thread at a time uses it.
//
// Records are sealed from the caller's memory into a buffer that the streams of a thread share. The output itself keeps only the
// records that the socket did not take, at most 283 KiB. A record is sealed once, and never again with the same nonce.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "net/stream_layer.h"
#include "net/stream_security.h"

namespace pccl {

class RecordOutput final : public StreamOutput {
public:
    RecordOutput(int socket, std::shared_ptr<RecordSealer> sealer) : socket_(socket), sealer_(std::move(sealer)) {}

    /// The handshake appends its messages to these bytes, and flush() sends them.
    std::vector<std::byte> &to_send() { return unsent_; }
    /// The handshake is done.
    void begin(std::shared_ptr<RecordSealer> sealer) { sealer_ = std::move(sealer); }
    /// Every later write fails.
    void fail() { failed_ = true; }

    StreamResult writev(std::span<const iovec> parts, Memory memory) override;
    bool unsent() const override { return unsent_begin_ < unsent_.size(); }
    StreamResult flush() override;
    void end_writing() override;
    std::string write_failure() const override { return sealer_->why(); }

private:
    const int socket_;
    std::shared_ptr<RecordSealer> sealer_;
    std::vector<std::byte> unsent_;  ///< The bytes from `unsent_begin_` on are sealed, and the socket has not taken them.
    std::size_t unsent_begin_ = 0;
    bool failed_ = false;
};

}  // namespace pccl
