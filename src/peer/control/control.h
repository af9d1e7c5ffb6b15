// The messages between a communicator and its master, over a channel of a connection that other communicators may share. I/O
// thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include <asio/io_context.hpp>
#include <asio/steady_timer.hpp>

#include "peer/control/master_connection.h"
#include "wire/credentials.h"
#include "wire/messages.h"

namespace pccl::peer {

class ControlHost {
public:
    virtual ~ControlHost() = default;
    /// The session for a connection to the master at `target`; null: plain TCP. An error ends the attempt.
    virtual Result<std::unique_ptr<tls::Session>> control_session(const HostPort &master, const SocketAddress &target) = 0;
    /// The connection to the master at `target` exists already. An error ends the attempt.
    virtual Status control_shared(const HostPort &master, const SocketAddress &target) = 0;
    virtual void control_up() = 0;
    virtual void control_certificates(const wire::Certificates &certificates) = 0;
    virtual void control_message(wire::ToPeer message) = 0;
    /// The master is alive.
    virtual void control_heard() = 0;
    /// The connection failed, or could not be made. Not called after hang_up().
    virtual void control_down(const std::string &why) = 0;
};

class Control final : public Channel, public std::enable_shared_from_this<Control> {
public:
    Control(asio::io_context &io, ControlHost &host) : io_(io), host_(host), timer_(io) {}

    /// Connects within `timeout`, or uses a connection to the same master with the same `security`.
    void dial(const HostPort &master, const Security &security, Duration timeout);
    const MasterConnection &connection() const { return *connection_; }
    /// Queues a message. flush() sends the queue.
    void send(const wire::ToMaster &message) { queue(wire::encode(message)); }
    void send(const wire::Credentials &message) { queue(wire::encode(message)); }
    void flush();
    /// Sends the queue, and calls `done` when the master has received it, after a second at the latest. There are no callbacks to
    /// the host after this.
    void hang_up(std::function<void()> done = {});
    /// The connection may be dead: the next dial() makes a new one.
    void replace_connection() { connection_->retire(); }
    /// Closes at once. There are no callbacks after this.
    void drop();

private:
    Result<std::unique_ptr<tls::Session>> session(const SocketAddress &target) override;
    void opened() override;
    void received(std::span<const std::byte> bytes) override;
    void heard() override;
    void ended() override;
    void failed(const std::string &why) override;

    void queue(const wire::Bytes &bytes);
    void fail(const std::string &why);
    void close();

    asio::io_context &io_;
    ControlHost &host_;
    HostPort master_;
    std::shared_ptr<MasterConnection> connection_;
    std::uint32_t channel_ = 0;
    asio::steady_timer timer_;
    bool made_session_ = false;  ///< for the connection
    bool open_ = false;
    bool closed_ = false;
    bool silent_ = false;  ///< hang_up(), drop() or a failure: no more callbacks
    std::function<void()> done_;
    wire::FrameBuffer frames_{wire::kMaxControlBytes};
    wire::Bytes queued_;  ///< waits for flush()
};

}  // namespace pccl::peer
