// One end of a TLS connection that a test makes or accepts itself, with any certificate or none. Its calls block.
#pragma once

#include "net/stream.h"
#include "tls/session.h"

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include <netinet/in.h>

namespace pccl::itest {

class TlsEnd {
public:
    static constexpr int kLimitMs = 20000;

    /// Connects to 127.0.0.1.
    TlsEnd(std::uint16_t port, std::unique_ptr<tls::Session> session);
    /// Closes `socket`, which is connected, at the end.
    struct Accepted {
        int socket;
    };
    TlsEnd(Accepted accepted, std::unique_ptr<tls::Session> session);
    ~TlsEnd();
    TlsEnd(const TlsEnd &) = delete;
    TlsEnd &operator=(const TlsEnd &) = delete;

    /// Whether the handshake succeeds at this end. The other end verifies later, and may still refuse this one.
    bool shake();
    bool send(std::span<const std::byte> bytes);
    /// The next bytes; empty: the connection ended, or none arrived in time.
    std::vector<std::byte> receive(int limit_ms = kLimitMs);
    /// Whether the other end closes within that time. Received bytes are dropped.
    bool closed_within(int limit_ms = kLimitMs);

    /// The results of the handshake. Valid after shake().
    const tls::Session &session() const { return *session_; }

private:
    bool wait(short events, int limit_ms) const;

    int fd_ = -1;
    tls::Session *session_;
    Stream stream_;
    bool ended_ = false;
};

}  // namespace pccl::itest
