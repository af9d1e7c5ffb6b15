// See server.h.
#include "master/server.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <deque>
#include <future>
#include <mutex>
#include <vector>

#include "base/log.h"
#include "base/log_quota.h"
#include "base/state_folder.h"
#include "master/callers.h"
#include "master/journal.h"
#include "master/listener.h"
#include "master/status_board.h"
#include "master/status_text.h"
#include "master/wakeup.h"
#include "tls/join_file.h"
#include "wire/channel.h"

namespace pccl::master {
namespace {

using protocol::ConnId;

constexpr Duration kDrainTime = std::chrono::seconds(2);
constexpr unsigned kRemarksPerMinute = 120;
constexpr std::size_t kReadBytes = std::size_t{64} << 10;
constexpr int kReadsAtOnce = 4;  ///< reads of one connection before the others have their turn
/// Interval between attempts to write a record that the journal could not write.
constexpr Duration kRetryJournal = std::chrono::seconds(1);
/// How long a master that ends when it is empty waits for its first peer.
constexpr Duration kFirstPeer = std::chrono::minutes(1);

protocol::MasterOptions protocol_options(const ServerOptions &options, const Journal *journal) {
    protocol::MasterOptions protocol = options.protocol;
    protocol.journal = journal != nullptr;
    protocol.is_free_port = is_free_port;
    if (journal && journal->converted()) protocol.recovery_window = std::chrono::milliseconds(1);  // no member can return
    return protocol;
}

}  // namespace

/// Runs on the loop's thread. The effects of a step are executed before the next input is processed. Their output is sent at the
/// end of the loop's iteration, in one write per connection.
class Server::Service final : public ConnectionOwner {
public:
    Service(Fd socket, std::unique_ptr<Journal> journal, std::unique_ptr<Admission> admission, const ServerOptions &options)
        : version_(options.version), max_output_(options.max_output_bytes), journal_(std::move(journal)),
          admission_(std::move(admission)), master_(protocol_options(options, journal_.get()), random_secret,
                                                    journal_ ? journal_->record() : std::optional<protocol::Record>{}),
          callers_(connection_limit(options.max_connections),
                   // It has the time of a Hello to open another channel.
                   [this](Connection &carrier) {
                       feed(protocol::Connected{carrier.id(), carrier.from()});
                   }),
          listener_(std::move(socket),
                    {[this](Accepted accepted) { on_accepted(std::move(accepted)); }, [this] { return make_room(); }}) {}
    Service(const Service &) = delete;
    Service &operator=(const Service &) = delete;
    ~Service();

    Status start(const ServerOptions &options);
    SocketAddress address() const { return address_; }
    void run();
    void interrupt() {
        stop_ = true;
        uv_async_send(&async_);
    }
    void report(protocol::LifeEvent event) {
        const std::lock_guard lock(commands_mutex_);
        life_events_.push_back(event);
        uv_async_send(&async_);
    }
    bool has_port() const { return has_port_; }
    void reload_certificates() {
        reload_ = true;
        uv_async_send(&async_);
    }
    const std::string &join_string() const { return join_string_; }
    Status command(const std::optional<std::string> &token, const wire::RunCommand &command);
    using Snapshot = std::function<Result<std::shared_ptr<const protocol::RunStatus>>()>;
    Result<std::string> status(const wire::StatusRequest &request, const Snapshot &snapshot);
    Result<std::string> status(const wire::StatusRequest &request) {
        return status(request, [this] { return board_.status(); });
    }

private:
    void on_ready(Connection &connection, bool broken) override;
    void on_accepted(Accepted accepted);
    void after_poll();
    void on_request();
    Status publish(const ServerOptions &options);

    void answer(Connection &connection, const wire::Knock &knock);
    bool shake(Connection &connection, bool broken);
    void take_frames(Connection &connection);
    bool take_channel(Connection &carrier, std::span<const std::byte> frame);
    bool take_credentials(Connection &connection, std::span<const std::byte> frame);
    bool may_join(const Connection &connection, const wire::ToMaster &message) const;
    void refuse(Connection &connection, const std::string &why);
    void refuse_version(Connection &connection);
    void answer(Connection &connection, const wire::StatusRequest &request);
    void answer(Connection &connection, const wire::RunCommand &command);
    void answer(Connection &connection, const wire::Remark &remark);
    void answer(Connection &connection, const wire::ToPeer &message);
    Status carry_out(const wire::RunCommand &command, const std::string &author);
    void take_commands();
    void take_life_events();
    void certify(Connection &connection);
    void disconnect(Connection &connection, const std::string &why, bool broken = false);
    bool make_room();
    void log_refusal(const char *what, const SocketAddress &who, const std::string &why);

    void feed(protocol::MasterInput input);
    void execute(protocol::MasterEffect &effect);
    void send(ConnId to, const wire::ToPeer &message);
    void flush();
    Time next_deadline() const;
    void persist(std::shared_ptr<const protocol::Record> record);

    const std::string version_;
    const std::size_t max_output_;
    std::optional<OwnRelay> relay_;
    const Time unused_at_ = monotonic_now() + kFirstPeer;  ///< in Life::unused, run() returns then if no peer has come
    std::unique_ptr<Journal> journal_;
    std::unique_ptr<Admission> admission_;
    Secret run_{};                                     ///< of the last Welcome
    std::shared_ptr<const protocol::Record> unsaved_;  ///< the newest record, if the journal could not write it
    Time retry_journal_;
    std::function<void(const std::string &)> journal_changed_;
    protocol::Master master_;
    /// A command of another thread, which waits for the outcome.
    struct Command {
        std::optional<std::string> token;
        wire::RunCommand command;
        std::promise<Status> outcome;
    };
    std::mutex commands_mutex_;
    std::vector<std::shared_ptr<Command>> commands_;
    std::vector<protocol::LifeEvent> life_events_;  ///< of other threads, under `commands_mutex_`
    StatusBoard board_{[this] { uv_async_send(&async_); }};
    Callers callers_;
    Listener listener_;
    SocketAddress address_;

    bool looping_ = false;  ///< loop_ and async_ exist
    uv_loop_t loop_{};
    uv_async_t async_{};
    std::atomic<bool> stop_{false}, reload_{false};  ///< requests of other threads
    std::atomic<bool> has_port_{true};
    std::string join_string_;
    std::unique_ptr<tls::JoinFile> join_file_;
    std::optional<Wakeup> wakeup_;

    ConnId last_id_;
    LogQuota refusals_;
    LogQuota remarks_{kRemarksPerMinute};
    std::deque<protocol::MasterInput> inputs_;
    bool stepping_ = false;
    std::vector<ConnId> dirty_;  ///< connections with output that this iteration queued
    std::array<std::byte, kReadBytes> scratch_;
};

// ---------------------------------------------------------------------------------------------------------- the loop's life --

/// Makes the join string, and leaves it where peers of this user on this machine find it. This is done before the master listens,
/// so that a peer that can connect finds the string.
Status Server::Service::publish(const ServerOptions &options) {
    if (admission_->plain()) {
        PCCL_LOG_WARN("this master uses plain TCP: everybody who reaches %s can join the run and read its data",
                      to_string(address_).c_str());
        return {};
    }
    std::vector<HostPort> places = options.advertise;
    if (places.empty()) places.emplace_back();
    for (HostPort &place : places) {
        if (place.host.empty()) place.host = to_string(reachable_ip(address_.ip));
        if (place.port == 0) place.port = address_.port;
    }
    auto join = admission_->join_string(places);
    if (!join) return join.error();
    join_string_ = std::move(*join);
    auto file = tls::JoinFile::create(state_folder(), address_.port, join_string_, address_.ip);
    if (!file) file = tls::JoinFile::create(temporary_state_folder(), address_.port, join_string_, address_.ip);
    if (file)
        join_file_ = std::move(*file);
    else
        PCCL_LOG_WARN("peers on this machine do not find the join string by themselves: %s", file.error().what.c_str());
    return {};
}

Status Server::Service::start(const ServerOptions &options) {
    address_ = listener_.address();
    journal_changed_ = options.journal_changed;
    relay_ = options.relay;
    if (const Status published = publish(options); !published) return published;
    if (const int error = uv_loop_init(&loop_); error != 0)
        return Error{pcclInternalError, std::string("cannot create an event loop: ") + uv_strerror(error)};
    async_.data = this;
    const auto on_async = [](uv_async_t *async) { static_cast<Service *>(async->data)->on_request(); };
    if (const int error = uv_async_init(&loop_, &async_, on_async); error != 0) {
        uv_loop_close(&loop_);
        return Error{pcclInternalError, std::string("cannot create an event loop: ") + uv_strerror(error)};
    }
    looping_ = true;
    wakeup_.emplace(loop_, [this] { after_poll(); });
    return listener_.start(loop_);
}

void Server::Service::run() {
    if (relay_) {
        feed(protocol::Connected{protocol::kOwnRelay, {}});
        feed(protocol::Received{protocol::kOwnRelay, wire::OfferRelay{wire::kMagic, wire::kVersion, {}}});
    }
    wakeup_->arm(monotonic_now(), next_deadline());
    uv_run(&loop_, UV_RUN_DEFAULT);
    flush();
    listener_.close();
    callers_.close_all();
    wakeup_->close();
    uv_run(&loop_, UV_RUN_NOWAIT);  // the handles are closed in one more iteration
    wakeup_.reset();
}

Server::Service::~Service() {
    if (!looping_) return;
    listener_.close();
    if (wakeup_) wakeup_->close();
    uv_close(reinterpret_cast<uv_handle_t *>(&async_), nullptr);
    while (uv_loop_close(&loop_) == UV_EBUSY)
        uv_run(&loop_, UV_RUN_NOWAIT);
}

void Server::Service::on_request() {
    if (reload_.exchange(false)) {
        const Status reloaded = admission_->reload();
        if (reloaded)
            PCCL_LOG_INFO("the certificate files were read again");
        else
            PCCL_LOG_ERROR("the certificates in use are kept: %s", reloaded.error().what.c_str());
    }
    take_commands();
    take_life_events();
    if (stop_) uv_stop(&loop_);
}

void Server::Service::take_life_events() {
    std::unique_lock lock(commands_mutex_);
    const std::vector<protocol::LifeEvent> events = std::exchange(life_events_, {});
    lock.unlock();
    for (const protocol::LifeEvent event : events)
        feed(event);
    if (master_.life() != protocol::Life::displaced) return;
    join_file_.reset();  // the next master on this port writes a file with the same name
    listener_.close();
    has_port_ = false;
}

void Server::Service::after_poll() {
    const auto drained = callers_.next_deadline();
    if (drained && wakeup_->due(*drained)) callers_.close_overdue(*drained);
    const auto paused = listener_.paused_until();
    if (paused && wakeup_->due(*paused)) listener_.resume();
    if (unsaved_ && wakeup_->due(retry_journal_)) persist(unsaved_);
    if (wakeup_->due(master_.next_timeout())) feed(protocol::MasterTick{});
    if (master_.life() == protocol::Life::unused && wakeup_->due(unused_at_)) feed(protocol::LifeEvent::first_peer_overdue);
    if (const auto more = refusals_.take_unlogged(monotonic_now()))
        PCCL_LOG_WARN("%llu more connections were refused or closed in the last minutes", static_cast<unsigned long long>(more));
    flush();
    const Time now = monotonic_now();
    board_.serve(now, [&] { return master_.status(now); });
    wakeup_->arm(now, next_deadline());
}

Time Server::Service::next_deadline() const {
    Time next = std::min(master_.next_timeout(), board_.next_sample());
    if (const auto drained = callers_.next_deadline()) next = std::min(next, *drained);
    if (const auto paused = listener_.paused_until()) next = std::min(next, *paused);
    if (unsaved_) next = std::min(next, retry_journal_);
    if (master_.life() == protocol::Life::unused) next = std::min(next, unused_at_);
    return next;
}

// -------------------------------------------------------------------------------------------------------------------- input --

void Server::Service::on_accepted(Accepted accepted) {
    if (callers_.full() && !make_room()) {
        const std::string why = "the master is at its limit of " + std::to_string(callers_.limit()) + " connections";
        log_refusal("refusing the connection from", accepted.from, why);
        if (!admission_->plain()) return;  // without a handshake there are no words that the peer could trust
        const wire::Bytes words = wire::encode(wire::Removed{pcclMasterConnectionFailed, why});
        (void)Stream(accepted.socket.get()).write(words);
        return;
    }
    const ConnId id{++last_id_.value};
    Connection *connection = Connection::open(loop_, *this, id, std::move(accepted.socket), accepted.from, !admission_->plain());
    if (!connection) {
        log_refusal("refusing the connection from", accepted.from, "the event loop does not accept it");
        return;
    }
    callers_.add(connection);
    feed(protocol::Connected{id, accepted.from});
}

/// Warnings are limited, because anyone can open thousands of connections.
void Server::Service::log_refusal(const char *what, const SocketAddress &who, const std::string &why) {
    if (refusals_.admit(monotonic_now()))
        PCCL_LOG_WARN("%s %s: %s", what, to_string(who).c_str(), why.c_str());
    else
        PCCL_LOG_DEBUG("%s %s: %s", what, to_string(who).c_str(), why.c_str());
}

bool Server::Service::make_room() {
    Connection *least = callers_.least_needed();
    if (!least) return false;
    if (least->state() == Connection::State::draining) {
        callers_.close(*least);
    } else {
        log_refusal("closing the connection from", least->from(),
                    "it has not sent Hello, and another connection needs its place");
        disconnect(*least, "closed to make room");
    }
    return true;
}

void Server::Service::answer(Connection &connection, const wire::Knock &knock) {
    if (knock == wire::kAskRelay) {
        if (relay_) connection.hand_over(relay_->take);
        return disconnect(connection, "it needs a relay");
    }
    connection.tell_port();
    feed(protocol::Disconnected{connection.id(), "it has its answer"});
    callers_.drain(connection, monotonic_now() + kDrainTime);
}

void Server::Service::on_ready(Connection &connection, bool broken) {
    if (const auto knock = connection.knock(); knock && connection.state() != Connection::State::draining)
        return answer(connection, *knock);
    if (connection.state() == Connection::State::handshaking && !shake(connection, broken)) return;
    connection.flush();
    auto input = Connection::Input::more;
    std::string why;
    // A broken connection is read to its end, because the loop does not call again for it.
    for (int i = 0; input == Connection::Input::more && (broken || i < kReadsAtOnce || connection.buffered()); ++i) {
        try {
            input = connection.read(scratch_, why);
        } catch (const std::bad_alloc &) {
            PCCL_LOG_ERROR("out of memory for a message of %s", to_string(connection.from()).c_str());
            return disconnect(connection, "the master is out of memory for its message");
        }
        take_frames(connection);
        if (connection.state() == Connection::State::closed) return;
    }
    if (connection.state() == Connection::State::welcomed && connection.partial_bytes() > 0)
        feed(protocol::BytesReceived{connection.id()});
    // The messages of the other channels wait behind a long one.
    if (std::ranges::any_of(connection.channels(), [](const auto &entry) { return entry.second->partial_bytes() > 0; })) {
        for (const auto &[number, channel] : std::map(connection.channels())) {
            if (channel->state() == Connection::State::welcomed) feed(protocol::BytesReceived{channel->id()});
        }
    }
    if (input == Connection::Input::ended)
        disconnect(connection, connection.partial_bytes() > 0 ? "its connection ended within a message" : "its connection ended",
                   broken);
    else if (input == Connection::Input::failed)
        disconnect(connection, "its connection broke: " + why, true);
    else if (broken)
        disconnect(connection, "its connection broke", true);
}

/// True: the handshake is done.
bool Server::Service::shake(Connection &connection, bool broken) {
    std::string why;
    const StreamResult result = connection.handshake([this] { return admission_->accept(); }, why);
    if (result.done()) return true;
    if (result.state == StreamResult::State::would_block) {
        if (broken) disconnect(connection, "its connection broke");
        return false;
    }
    if (connection.other_version()) {
        refuse_version(connection);
    } else if (connection.lacks_tls()) {
        refuse(connection, "it does not use TLS, which this master requires. Set PCCL_MASTER to the join string that the master "
                           "printed when it started, or start the master with --insecure");
    } else {
        log_refusal("refusing the connection from", connection.from(), "the TLS handshake failed: " + why);
        feed(protocol::Disconnected{connection.id(), why});
        callers_.drain(connection, monotonic_now() + kDrainTime);
    }
    return false;
}

/// Sends the reason, and ends the connection, which has not been welcomed.
void Server::Service::refuse(Connection &connection, const std::string &why) {
    log_refusal("refusing the connection from", connection.from(), why);
    (void)connection.queue(wire::encode(wire::Removed{pcclMasterConnectionFailed, "the master refused this peer: " + why}));
    connection.flush();
    feed(protocol::Disconnected{connection.id(), why});
    callers_.drain(connection, monotonic_now() + kDrainTime);
}

/// Passes on only the preamble of a peer of another version. The protocol refuses it with both numbers.
void Server::Service::refuse_version(Connection &connection) {
    feed(protocol::Received{connection.id(), wire::Hello{wire::kMagic, *connection.other_version(), {}, {}}});
}

/// False: the connection was closed.
bool Server::Service::take_credentials(Connection &connection, std::span<const std::byte> frame) {
    wire::Credentials credentials;
    if (!connection.session() || !wire::decode(frame, credentials)) return false;
    connection.proof.public_key = credentials.public_key;
    if (connection.state() == Connection::State::welcomed) {
        if (connection.proof.peer) certify(connection);  // a relay gets no certificate
        return true;
    }
    const Status admitted = admission_->admit(*connection.session(), credentials);
    connection.proof.admitted = static_cast<bool>(admitted);
    connection.proof.observes = admitted || admission_->may_observe(*connection.session(), credentials);
    if (!admitted) {
        connection.proof.why = admitted.error().what;
        if (const auto admin = admission_->admin(credentials.token)) connection.proof.admin = *admin;
    }
    return true;
}

/// A member that comes back to a restarted master proves its identity with its own secret. Observers may read the status only.
bool Server::Service::may_join(const Connection &connection, const wire::ToMaster &message) const {
    if (!connection.session() || connection.proof.admitted) return true;
    if (std::holds_alternative<wire::StatusRequest>(message)) return connection.proof.observes;
    const auto *resume = std::get_if<wire::Resume>(&message);
    return resume && master_.knows(*resume);
}

/// Sends the certificate for data links to a peer that was welcomed.
void Server::Service::certify(Connection &connection) {
    const auto certificates = admission_->certify(connection.proof.public_key, run_, *connection.proof.peer);
    if (!certificates) {
        log_refusal("no certificate for", connection.from(), certificates.error().what);
        return disconnect(connection, "it requested a certificate for an invalid key");
    }
    if (!connection.queue(wire::encode(*certificates))) return;
    if (connection.dirty) return;
    connection.dirty = true;
    dirty_.push_back(connection.id());
}

/// Passes on the bytes of a channel. False: the frame is not valid.
bool Server::Service::take_channel(Connection &carrier, std::span<const std::byte> frame) {
    wire::ChannelBytes arrived;
    if (carrier.carrier() || carrier.state() == Connection::State::welcomed || !wire::decode(frame, arrived)) return false;
    const auto known = carrier.channels().find(arrived.channel);
    Connection *channel = known == carrier.channels().end() ? nullptr : known->second;
    if (arrived.bytes.empty()) {
        if (channel) disconnect(*channel, "its connection ended");
        return true;
    }
    if (!channel) {
        if (carrier.had_channel(arrived.channel)) return true;  // these bytes were on their way when the master closed it
        // The first channel takes the place of its connection.
        const bool is_further = !carrier.channels().empty();
        if (carrier.channels().size() >= wire::kMaxChannels || (is_further && callers_.full() && !make_room())) return false;
        if (carrier.state() == Connection::State::closed) return true;  // to make room
        const ConnId id{++last_id_.value};
        if (carrier.channels().empty()) feed(protocol::Disconnected{carrier.id(), "it carries channels"});
        channel = Connection::open_channel(loop_, carrier, id, arrived.channel);
        callers_.add_channel(channel);
        feed(protocol::Connected{id, carrier.from()});
    }
    channel->take(arrived.bytes);
    take_frames(*channel);
    return true;
}

void Server::Service::take_frames(Connection &connection) {
    std::span<const std::byte> frame;
    wire::ToMaster message;
    while (connection.receives()) {
        const auto next = connection.next_frame(frame);
        if (next == wire::FrameBuffer::Next::need_more) return;
        if (connection.other_version()) return refuse_version(connection);
        if (next == wire::FrameBuffer::Next::frame && wire::is_channel_bytes(frame) && take_channel(connection, frame)) continue;
        if (next == wire::FrameBuffer::Next::frame && wire::is_credentials(frame) && take_credentials(connection, frame)) {
            if (connection.state() == Connection::State::closed) return;
            continue;
        }
        if (connection.wants_tls()) {
            return refuse(connection,
                          "it uses TLS, and this master runs with --insecure. Set PCCL_INSECURE=1 at the peer, or start "
                          "the master without --insecure");
        }
        std::string why;
        if (next == wire::FrameBuffer::Next::bad)
            why = "it sent bytes that are not a PCCL message (a length of 0 or beyond " +
                  std::to_string(connection.frame_limit()) + " bytes)";
        else if (connection.state() == Connection::State::carrying || !wire::decode(frame, message))
            why = "it sent bytes that are not a PCCL message (" + std::to_string(frame.size()) + " bytes that cannot be decoded)";
        if (!why.empty()) {
            log_refusal("closing the connection from", connection.from(), why);
            return disconnect(connection, why);
        }
        const auto *command = std::get_if<wire::RunCommand>(&message);
        if (command && connection.state() == Connection::State::before_hello) return answer(connection, *command);
        if (connection.state() == Connection::State::before_hello && !may_join(connection, message))
            return refuse(connection, connection.proof.why.empty() ? "it sent no credentials" : connection.proof.why);
        const auto *request = std::get_if<wire::StatusRequest>(&message);
        if (request && connection.state() == Connection::State::before_hello) return answer(connection, *request);
        const auto *remark = std::get_if<wire::Remark>(&message);
        if (remark && connection.state() == Connection::State::before_hello) return answer(connection, *remark);
        feed(protocol::Received{connection.id(), std::move(message)});
    }
}

void Server::Service::disconnect(Connection &connection, const std::string &why, bool broken) {
    if (connection.state() == Connection::State::closed) return;
    // The protocol has closed a draining connection already.
    const bool known = connection.state() != Connection::State::draining;
    const ConnId id = connection.id();
    const auto channels = connection.channels();
    callers_.close(connection);
    for (const auto &[number, channel] : channels)
        disconnect(*channel, why, broken);
    if (known) feed(protocol::Disconnected{id, why, broken});
}

// ------------------------------------------------------------------------------------------------------------------- output --

void Server::Service::feed(protocol::MasterInput input) {
    inputs_.push_back(std::move(input));
    if (stepping_) return;
    stepping_ = true;
    protocol::MasterEffects effects;
    while (!inputs_.empty()) {
        effects.clear();
        master_.step(monotonic_now(), inputs_.front(), effects);
        inputs_.pop_front();
        for (protocol::MasterEffect &effect : effects)
            execute(effect);
    }
    stepping_ = false;
    if (master_.life() == protocol::Life::over) interrupt();
}

void Server::Service::execute(protocol::MasterEffect &effect) {
    if (const auto *out = std::get_if<protocol::SendToPeer>(&effect)) {
        send(out->conn, out->message);
    } else if (const auto *end = std::get_if<protocol::CloseConnection>(&effect)) {
        Connection *connection = callers_.find(end->conn);
        if (!connection || connection->state() == Connection::State::draining) return;
        connection->flush();
        callers_.drain(*connection, monotonic_now() + kDrainTime);
    } else if (const auto *note = std::get_if<protocol::Log>(&effect)) {
        if (log_enabled(note->level)) log(note->level, "%s", note->text.c_str());
        board_.add(*note);
    } else if (const auto *record = std::get_if<protocol::Persist>(&effect)) {
        persist(record->record);
    }
}

/// If the journal cannot be written, the run continues. If this process ends meanwhile, the peers detect that the journal is
/// older than their state, and the run is not resumed.
void Server::Service::persist(std::shared_ptr<const protocol::Record> record) {
    const Status written = journal_->write(*record);
    if (written) {
        if (journal_changed_) journal_changed_(journal_->content());
        if (std::exchange(unsaved_, nullptr)) PCCL_LOG_WARN("the journal %s can be written again", journal_->path().c_str());
        return;
    }
    if (journal_changed_) journal_changed_(Journal::content_of(*record));
    if (!unsaved_) {
        PCCL_LOG_ERROR("%s. The run continues, but could not be resumed %sif this master ended now. Retrying every second",
                       written.error().what.c_str(), journal_changed_ ? "from this file " : "");
    }
    unsaved_ = std::move(record);
    retry_journal_ = monotonic_now() + kRetryJournal;
}

void Server::Service::send(ConnId to, const wire::ToPeer &message) {
    if (to == protocol::kOwnRelay) return relay_->order(message);
    Connection *connection = callers_.find(to);
    if (!connection || connection->state() == Connection::State::draining) return;
    const auto *welcome = std::get_if<wire::Welcome>(&message);
    if (welcome || std::holds_alternative<wire::RelayAccepted>(message)) callers_.welcome(*connection, max_output_);
    bool queued = false;
    try {
        queued = connection->queue(connection->encode(message));
    } catch (const std::bad_alloc &) {
        PCCL_LOG_ERROR("out of memory for the output to %s", to_string(connection->from()).c_str());
        return disconnect(*connection, "the master is out of memory for its output");
    }
    if (!queued) {
        const std::string why = "it does not read: " + std::to_string(connection->queued()) + " bytes wait for it";
        PCCL_LOG_WARN("closing the connection to %s: %s", to_string(connection->from()).c_str(), why.c_str());
        return disconnect(connection->carrier() ? *connection->carrier() : *connection, why);
    }
    if (welcome && connection->session()) {
        run_ = welcome->run;
        connection->proof.peer = welcome->you;
        certify(*connection);
        return;
    }
    if (connection->dirty) return;
    connection->dirty = true;
    dirty_.push_back(to);
}

void Server::Service::flush() {
    for (const ConnId id : dirty_) {
        Connection *connection = callers_.find(id);
        if (!connection) continue;
        connection->dirty = false;
        connection->flush();
    }
    dirty_.clear();
}

// ------------------------------------------------------------------------------------------------------------------- status --

/// Any thread. `snapshot` is called only for parts that need one.
Result<std::string> Server::Service::status(const wire::StatusRequest &request, const Snapshot &snapshot) {
    using wire::StatusPart;
    if (request.part == StatusPart::events) return events_json(board_.events_after(request.after));
    if (request.part == StatusPart::samples) return samples_json(board_.samples());
    const auto run = snapshot();
    if (!run) return run.error();
    const MasterFacts facts{version_, board_.started_at(),
                            std::chrono::duration<double>(std::chrono::system_clock::now().time_since_epoch()).count()};
    return request.part == StatusPart::metrics ? metrics_text(**run, facts) : status_json(**run, facts);
}

/// Answers a client that does not join, and ends its connection.
void Server::Service::answer(Connection &connection, const wire::ToPeer &message) {
    callers_.welcome(connection, max_output_);
    (void)connection.queue(wire::encode(message));
    connection.flush();
    feed(protocol::Disconnected{connection.id(), "it has its answer"});
    callers_.drain(connection, monotonic_now() + kDrainTime);
}

void Server::Service::answer(Connection &connection, const wire::StatusRequest &request) {
    const auto now = [this]() -> Result<std::shared_ptr<const protocol::RunStatus>> {
        return std::make_shared<const protocol::RunStatus>(master_.status(monotonic_now()));
    };
    answer(connection, wire::ToPeer(wire::StatusText{*status(request, now)}));
}

// ----------------------------------------------------------------------------------------------------------------- commands --

Status Server::Service::carry_out(const wire::RunCommand &command, const std::string &author) {
    if (const Status possible = master_.may_run(command); !possible) return possible;
    feed(protocol::Commanded{command, author});
    return {};
}

void Server::Service::answer(Connection &connection, const wire::RunCommand &command) {
    const std::string author = admission_->plain() ? *admission_->admin("") : connection.proof.admin;
    const Status done = !author.empty()
                            ? carry_out(command, author)
                            : Error{pcclMasterConnectionFailed, "this join string may not change the run. Make one with "
                                                                "`pccl-master token new --role admin`"};
    if (done) return answer(connection, wire::ToPeer(wire::StatusText{}));
    log_refusal("refusing the command from", connection.from(), done.error().what);
    answer(connection, wire::ToPeer(wire::Removed{done.error().code, done.error().what}));
}

void Server::Service::answer(Connection &connection, const wire::Remark &remark) {
    if (remark.text.empty() || !remarks_.admit(monotonic_now())) {
        const std::string why = remark.text.empty() ? "the event has no text"
                                                    : "the run takes at most " + std::to_string(kRemarksPerMinute) +
                                                          " reported events in a minute. Report fewer";
        return answer(connection, wire::ToPeer(wire::Removed{pcclInvalidUsage, why}));
    }
    protocol::MasterEffect line =
        protocol::Log{LogLevel::info, pccl::to_string(connection.from().ip) + ": " + remark.text, protocol::Event::remark};
    execute(line);
    answer(connection, wire::ToPeer(wire::StatusText{}));
}

/// Any thread.
Status Server::Service::command(const std::optional<std::string> &token, const wire::RunCommand &command) {
    const auto waiting = std::make_shared<Command>(Command{token, command, {}});
    auto outcome = waiting->outcome.get_future();
    {
        const std::lock_guard lock(commands_mutex_);
        commands_.push_back(waiting);
    }
    uv_async_send(&async_);
    if (outcome.wait_for(StatusBoard::kLongestWait) == std::future_status::ready) return outcome.get();
    const std::lock_guard lock(commands_mutex_);
    if (std::erase(commands_, waiting) == 0) return outcome.get();  // it is being carried out
    return Error{pcclInvalidUsage, "the master does not answer: it is not running, or its thread is busy"};
}

void Server::Service::take_commands() {
    std::vector<std::shared_ptr<Command>> commands;
    {
        const std::lock_guard lock(commands_mutex_);
        commands.swap(commands_);
    }
    for (const auto &waiting : commands) {
        const auto author = waiting->token ? admission_->admin(*waiting->token) : std::string("the program of the master");
        waiting->outcome.set_value(author ? carry_out(waiting->command, *author) : Status(author.error()));
    }
}

// -------------------------------------------------------------------------------------------------------------- the facade --

Server::Server(std::unique_ptr<Service> service) : service_(std::move(service)) {}
Server::~Server() = default;

Result<std::unique_ptr<Server>> Server::create(const ServerOptions &options) {
    auto socket = options.both_families ? bind_to_both(options.listen) : bind_to(options.listen);
    if (!socket) return socket.error();
    std::unique_ptr<Journal> journal;
    if (!options.journal.empty()) {
        auto opened = Journal::open(parse_journal_name(options.journal));
        if (!opened) return opened.error();
        journal = std::move(*opened);
    }
    auto admission = Admission::create(options.security, journal ? journal->path() : "");
    if (!admission) return admission.error();
    auto service = std::make_unique<Service>(std::move(*socket), std::move(journal), std::move(*admission), options);
    if (const Status started = service->start(options); !started) return started.error();
    return std::unique_ptr<Server>(new Server(std::move(service)));
}

SocketAddress Server::address() const { return service_->address(); }
const std::string &Server::join_string() const { return service_->join_string(); }
void Server::reload_certificates() { service_->reload_certificates(); }
Result<std::string> Server::status(const wire::StatusRequest &request) const { return service_->status(request); }
Status Server::command(const std::optional<std::string> &token, const wire::RunCommand &command) {
    return service_->command(token, command);
}
void Server::run() { service_->run(); }
void Server::interrupt() { service_->interrupt(); }
bool Server::has_port() const { return service_->has_port(); }
void Server::report(protocol::LifeEvent event) { service_->report(event); }

}  // namespace pccl::master
