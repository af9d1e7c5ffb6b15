// The handshake of a connection between two peers, before the connection becomes a lane. I/O thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include <asio/ip/tcp.hpp>

#include "net/stream.h"
#include "tls/session.h"
#include "wire/paths.h"

namespace pccl::peer {

class Greeting : public std::enable_shared_from_this<Greeting> {
public:
    /// `session`: null for plain TCP. `done` is called once, with "" or the reason of the failure, within start() or from the
    /// event loop. It may take socket() and stream() away.
    using Done = std::function<void(Greeting &greeting, const std::string &why)>;
    Greeting(asio::ip::tcp::socket socket, std::unique_ptr<tls::Session> session, Done done);

    void start() { shake(); }
    /// There are no callbacks after this.
    void close();

    asio::ip::tcp::socket &socket() { return socket_; }
    Stream &stream() { return stream_; }
    /// Null over plain TCP. Valid until stream() is destroyed.
    tls::Session *session() const { return session_; }
    /// The records on which a successful handshake has agreed.
    wire::Records records() const {
        if (session_ == nullptr) return wire::Records::plain;
        return session_->record_kind() == tls::RecordKind::aegis ? wire::Records::aegis : wire::Records::tls;
    }

private:
    void shake();
    void finish(const std::string &why);

    asio::ip::tcp::socket socket_;
    tls::Session *const session_;
    Stream stream_;  ///< over `socket_`
    Done done_;
};

}  // namespace pccl::peer
