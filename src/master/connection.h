// One control connection of the master: a socket, the frames that it received and the bytes that wait to be sent.
//
// The peers of one process share a socket: it carries a channel for each of them, and each channel is a Connection, too.
//
// Guarantee: it holds at most one frame's limit of input and its limit of output, and allocates only for bytes that exist. Before
// Hello the limits are small. Runs on the loop's thread.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>

#include <uv.h>

#include "base/address.h"
#include "master/socket.h"
#include "net/stream.h"
#include "protocol/master.h"
#include "tls/session.h"
#include "wire/knock.h"
#include "wire/messages.h"

namespace pccl::master {

class Connection;

/// Is called when a connection can be read or written. `broken`: the connection has failed, and can be read to its end only.
class ConnectionOwner {
public:
    virtual void on_ready(Connection &connection, bool broken) = 0;

protected:
    ~ConnectionOwner() = default;
};

class Connection {
public:
    enum class State {
        handshaking,   ///< its TLS handshake has not ended
        before_hello,  ///< has not sent a valid Hello
        welcomed,      ///< is a member or a newcomer
        carrying,      ///< carries channels, and no messages of its own
        draining,      ///< its remaining output is sent; its input is discarded
        closed
    };

    /// nullptr: the loop does not accept the socket. Otherwise the object exists until close() and the end of the loop's
    /// iteration.
    /// `secure`: the connection begins with a TLS handshake.
    static Connection *open(uv_loop_t &loop, ConnectionOwner &owner, protocol::ConnId id, Fd socket, const SocketAddress &from,
                            bool secure);

    /// A new channel of `carrier`, which then carries nothing else and has fewer than wire::kMaxChannels.
    static Connection *open_channel(uv_loop_t &loop, Connection &carrier, protocol::ConnId id, std::uint32_t number);
    /// Null: this is not a channel.
    Connection *carrier() const { return carrier_; }
    const std::map<std::uint32_t, Connection *> &channels() const { return channels_; }
    /// The channel was open, and is closed.
    bool had_channel(std::uint32_t number) const { return number <= last_channel_ && !channels_.contains(number); }

    protocol::ConnId id() const { return id_; }
    const SocketAddress &from() const { return from_; }
    State state() const { return state_; }
    /// False: its input is discarded.
    bool receives() const { return state_ == State::before_hello || state_ == State::welcomed || state_ == State::carrying; }

    /// The first bytes, if none has been read and they are a knock (wire/knock.h). They stay in the socket.
    std::optional<wire::Knock> knock();
    /// The next close() leaves the socket open, and gives it to `taker`.
    void hand_over(std::function<void(Fd)> taker) { taker_ = std::move(taker); }
    /// Answers wire::kAskPort.
    void tell_port();

    /// While handshaking: continues the handshake. `accept` makes the session when the first bytes arrive, so that a silent
    /// connection costs no more than its socket. Done: the state is before_hello. Failed: the stream is plain again, so that a
    /// text can explain the refusal.
    StreamResult handshake(const std::function<std::unique_ptr<tls::Session>()> &accept, std::string &why);
    /// Null over plain TCP and before the first bytes.
    const tls::Session *session() const { return session_; }
    /// The other end uses plain TCP where TLS is required, or the reverse.
    bool lacks_tls() const { return lacks_tls_; }
    bool wants_tls() const { return wants_tls_; }
    /// The version of the protocol in the preamble of the other end, if it is not this master's. Set by handshake() and
    /// next_frame().
    std::optional<std::uint16_t> other_version() const { return other_version_; }
    /// The control frame of a message. A refusal has the form that the version of the other end can read.
    wire::Bytes encode(const wire::ToPeer &message) const;
    /// Bytes can be read without waiting for the socket.
    bool buffered() const { return stream_.buffered(); }

    /// The proofs of identity that the other end has given. TLS only.
    struct Proof {
        std::string public_key;      ///< of the certificate that it wants
        bool admitted = false;       ///< it may join
        bool observes = false;       ///< it may read the status
        std::string why;             ///< why not
        std::string admin;           ///< its name as the author of changes to the run; "": it may not make any
        std::optional<PeerId> peer;  ///< after Welcome
    };
    Proof proof;

    /// A valid Hello has arrived: raises the limit of input, and sets the limit of output.
    void welcome(std::size_t output_limit);
    /// Receives no more frames, and ends the sending side once the output is sent.
    void drain();
    /// Closes the socket. The object remains valid until the loop's iteration ends.
    void close();

    /// Reads once into `scratch`. `more`: the socket may have more bytes. `failed`: `why` has the reason.
    enum class Input { more, none, ended, failed };
    Input read(std::span<std::byte> scratch, std::string &why);
    /// Adds bytes that arrived for this channel.
    void take(std::span<const std::byte> bytes);
    /// The next complete frame of the input; valid until the next call.
    wire::FrameBuffer::Next next_frame(std::span<const std::byte> &frame);
    /// Bytes that were read and do not complete a frame yet.
    std::size_t partial_bytes() const { return buffered_; }
    std::size_t frame_limit() const;

    /// Adds to the output. False: the limit would be exceeded, and nothing was added.
    bool queue(std::span<const std::byte> bytes);
    std::size_t queued() const { return carrier_ ? carrier_->queued() : output_.size() - output_begin_; }
    /// Writes the output until the socket is full, and continues when it has room. If the socket has failed, the output is
    /// discarded, and read() returns the error.
    void flush();

    bool dirty = false;  ///< in the owner's list of connections to flush

private:
    static constexpr std::size_t kOutputBeforeHello = std::size_t{16} << 10;

    Connection(ConnectionOwner &owner, protocol::ConnId id, Fd socket, const SocketAddress &from, bool secure)
        : owner_(owner), id_(id), socket_(std::move(socket)), stream_(socket_.get()), from_(from),
          state_(secure ? State::handshaking : State::before_hello) {}
    void watch(int events);
    void note_version(std::optional<std::uint16_t> version);
    void end_output();
    template <class Handle> void close_handle(Handle &handle);

    ConnectionOwner &owner_;
    const protocol::ConnId id_;
    Fd socket_;
    Stream stream_;  ///< over `socket_`
    const SocketAddress from_;
    Connection *carrier_ = nullptr;
    std::uint32_t number_ = 0;                        ///< of this channel
    std::map<std::uint32_t, Connection *> channels_;  ///< that this connection carries
    std::uint32_t last_channel_ = 0;                  ///< the highest number of a channel so far
    State state_;
    tls::Session *session_ = nullptr;  ///< of `stream_`
    bool lacks_tls_ = false, wants_tls_ = false;
    std::optional<std::uint16_t> other_version_;
    union {
        uv_poll_t poll_{};
        uv_idle_t idle_;  ///< of a channel: only for the end of the object's life
    };
    int watched_ = 0;
    bool has_begun_ = false;  ///< knock() has seen its first bytes
    std::function<void(Fd)> taker_;

    wire::FrameBuffer frames_{wire::kMaxHelloBytes};
    std::size_t buffered_ = 0;
    bool large_ = false;  ///< the frame buffer has grown beyond kKeptBuffer

    wire::Bytes output_;
    std::size_t output_begin_ = 0;
    std::size_t output_limit_ = kOutputBeforeHello;
    bool output_broken_ = false;
    bool output_ended_ = false;
};

}  // namespace pccl::master
