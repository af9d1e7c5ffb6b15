// Manages a peer's connection to its master. It dials the master's addresses one after another, keeps this peer's certificate
// valid, and converts the events of the connection into inputs of protocol::Peer. Only the I/O thread uses it.
//
// Guarantee: one dial() tries each address at most once, and ends with the input MasterUp or MasterDown. The next dial() begins
// with the address after the one that failed last.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "peer/control/control.h"
#include "peer/link/link_table.h"
#include "protocol/peer.h"

namespace pccl::peer {

/// Connects a peer to its master, and passes the master's messages to the peer's protocol state machine.
class MasterContact final : ControlHost {
public:
    /// A Feed function passes one input to the peer's protocol state machine.
    using Feed = std::function<void(protocol::PeerInput)>;

    /// Stores references to `options` and `links`, which must outlive this object. When the master sends this peer's identity and
    /// certificate, they are passed to `links`.
    MasterContact(asio::io_context &io, const Options &options, LinkTable &links, Feed feed)
        : io_(io), options_(options), links_(links), feed_(std::move(feed)) {}

    /// Starts connecting to the master, and tries its addresses one after another until one works.
    void dial();
    /// Disconnects from the current master, so that the next dial() begins with the next address. Set `silent` if the master has
    /// stopped answering: the connection may then be dead, so no communicator will use it again.
    void hang_up(bool silent);
    /// Disconnects in an orderly way, and calls `then` when the master has received all queued messages or a second has passed.
    void leave(std::function<void()> then);
    /// Closes the connection to the master at once. The protocol state machine gets no further input until the next dial().
    void drop();

    /// Queues a message for the master until the next flush(). The message is dropped if there is no connection.
    void send(const wire::ToMaster &message);
    void flush();
    /// Requests a new certificate from the master if the current one is due for renewal. Established links are not affected.
    void renew_certificate(Time now);
    /// Logs a warning, at most once, if the master has not answered for 3 seconds since dial(). The error would come much later,
    /// because dial() can wait for one timeout at each address.
    void warn_of_silence(Time now);

    /// Returns the time at which the connection to the master was established, or nullopt if it is down.
    std::optional<Time> up_since() const { return up_since_; }
    /// Returns true if the master has sent its Welcome message on the current connection.
    bool welcomed() const { return welcomed_; }

private:
    void dial_next();
    void request_certificate(bool renewal);

    Result<std::unique_ptr<tls::Session>> control_session(const HostPort &master, const SocketAddress &target) override;
    Status control_shared(const HostPort &master, const SocketAddress &target) override;
    void control_up() override;
    void control_certificates(const wire::Certificates &certificates) override;
    void control_message(wire::ToPeer message) override;
    void control_heard() override;
    void control_down(const std::string &why) override;

    asio::io_context &io_;
    const Options &options_;
    LinkTable &links_;
    const Feed feed_;
    std::shared_ptr<Control> control_;
    /// These are the previous connections to masters. Each keeps itself alive until its timer closes it. The I/O thread can end
    /// before that, so drop() closes them too.
    std::vector<std::weak_ptr<Control>> earlier_;
    /// This index, modulo the number of the master's addresses, selects the address that is being dialled or is dialled next.
    std::size_t master_ = 0;
    /// Counts the addresses of the master that the current dial() has not tried yet.
    std::size_t untried_ = 0;
    bool welcomed_ = false;
    std::optional<Time> up_since_;
    /// The current dial() began at this time. The value is cleared when the master sends Welcome or all addresses have failed.
    std::optional<Time> dials_since_;
    bool has_warned_ = false;
};

}  // namespace pccl::peer
