// See greeting.h.
#include "peer/link/greeting.h"

#include <utility>

namespace pccl::peer {

namespace {

/// The socket must be non-blocking before it is used.
int native(asio::ip::tcp::socket &socket) {
    asio::error_code ignored;
    socket.non_blocking(true, ignored);
    return socket.native_handle();
}

}  // namespace

Greeting::Greeting(asio::ip::tcp::socket socket, std::unique_ptr<tls::Session> session, Done done)
    : socket_(std::move(socket)), session_(session.get()), stream_(native(socket_), std::move(session)), done_(std::move(done)) {}

void Greeting::close() {
    done_ = {};
    asio::error_code ignored;
    socket_.close(ignored);
}

void Greeting::finish(const std::string &why) {
    const auto keep = shared_from_this();
    if (const auto done = std::exchange(done_, {})) done(*this, why);
}

void Greeting::shake() {
    if (!done_) return;
    const StreamResult result = stream_.handshake();
    if (result.state == StreamResult::State::done) return finish("");
    if (result.state != StreamResult::State::would_block) return finish(stream_.reason(result));
    const auto what = stream_.unsent() ? asio::ip::tcp::socket::wait_write : asio::ip::tcp::socket::wait_read;
    socket_.async_wait(what, [self = shared_from_this()](const asio::error_code &error) {
        if (!error)
            self->shake();
        else if (error != asio::error::operation_aborted)
            self->finish(error.message());
    });
}

}  // namespace pccl::peer
