// See control.h.
#include "peer/control/control.h"

#include <utility>

namespace pccl::peer {

void Control::dial(const HostPort &master, const Security &security, Duration timeout) {
    master_ = master;
    connection_ = MasterConnection::get(io_, master, security, timeout);
    channel_ = connection_->add(shared_from_this());
}

Result<std::unique_ptr<tls::Session>> Control::session(const SocketAddress &target) {
    made_session_ = true;
    return host_.control_session(master_, target);
}

void Control::opened() {
    if (silent_) return;
    if (!made_session_) {
        if (const Status shared = host_.control_shared(master_, connection_->target()); !shared)
            return fail("cannot join the master at " + connection_->where() + ": " + shared.error().what);
    }
    open_ = true;
    host_.control_up();
}

void Control::received(std::span<const std::byte> bytes) {
    frames_.append(bytes);
    std::span<const std::byte> frame;
    while (!silent_) {
        const auto next = frames_.next(frame);
        if (next == wire::FrameBuffer::Next::need_more) return;
        if (next == wire::FrameBuffer::Next::frame && wire::is_certificates(frame)) {
            wire::Certificates certificates;
            if (!wire::decode(frame, certificates))
                return fail("the master at " + connection_->where() + " sent a certificate message that cannot be decoded");
            host_.control_certificates(certificates);
            continue;
        }
        wire::ToPeer message;
        if (next == wire::FrameBuffer::Next::bad || !wire::decode(frame, message)) {
            return fail("the master at " + connection_->where() +
                        " sent bytes that are not a PCCL message. Check that pccl-master of this version runs there");
        }
        host_.control_message(std::move(message));
    }
}

void Control::heard() {
    if (!silent_ && open_) host_.control_heard();
}

void Control::ended() {
    if (silent_) return close();
    fail("the master closed the connection");
}

void Control::failed(const std::string &why) {
    if (silent_) return close();
    fail(why);
}

void Control::queue(const wire::Bytes &bytes) {
    if (!silent_) queued_.insert(queued_.end(), bytes.begin(), bytes.end());
}

void Control::flush() {
    if (!open_ || queued_.empty()) return;
    connection_->send(channel_, queued_);
    queued_.clear();
}

void Control::hang_up(std::function<void()> done) {
    if (closed_) {
        if (done) done();
        return;
    }
    if (done) done_ = std::move(done);
    if (silent_) return;
    silent_ = true;
    if (!open_) return close();
    timer_.expires_after(std::chrono::seconds(1));
    timer_.async_wait([self = shared_from_this()](const asio::error_code &error) {
        if (!error) self->close();
    });
    flush();
    connection_->send(channel_, {});  // the master answers in the same way when it has processed everything
}

void Control::drop() {
    silent_ = true;
    if (open_ && !closed_) connection_->send(channel_, {});
    close();
}

void Control::close() {
    if (std::exchange(closed_, true)) return;
    open_ = false;
    timer_.cancel();
    if (connection_) connection_->remove(channel_);
    if (const auto done = std::exchange(done_, {})) done();
}

void Control::fail(const std::string &why) {
    if (silent_) return;
    drop();
    host_.control_down(why);
}

}  // namespace pccl::peer
