// All links of a peer, and its one listening port. I/O thread only. A connection begins here, or in Link::dial() (link.h).
//
// An accepted connection is unauthenticated until its first frame, a LinkHello with the token that the master issued for this
// link. Until then it may send 192 bytes, within a limited time, and the number of such connections is limited. A hello that
// arrives before the master's OpenLink waits for it.
#pragma once

#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/steady_timer.hpp>

#include "base/log_quota.h"
#include "base/result.h"
#include "peer/link/credentials.h"
#include "peer/link/frame_consumer.h"
#include "peer/link/greeting.h"
#include "peer/link/link.h"
#include "peer/link/local_listener.h"
#include "peer/link/options.h"

namespace pccl::peer {

class LinkTable final : public LaneHandler, LinkOwner, PathServices {
public:
    /// `owner` learns of links that came up, before the consumers do, and of links that went down, after them.
    LinkTable(asio::io_context &io, LinkOwner &owner, const Options &options);
    ~LinkTable() override;

    /// All consumers must be added before the first link is made, and must live as long as the table.
    void add_consumer(FrameConsumer &consumer) { consumers_.add(consumer); }

    /// Opens the listening port: the first free one of the range. Error: pcclInvalidArgument or pcclRankConnectionFailed.
    Status listen();
    std::uint16_t port() const { return port_; }

    /// Sets the identity for this membership. `dead_after`: see Link.
    void set_identity(const Secret &run, PeerId self, Duration dead_after);
    /// The connection to the master has come up, from `local` to `master`. Returns what the master needs to know for links.
    /// `zone`: the interface through which other peers' link-local addresses are dialled, unless listen_address names one; 0:
    /// unknown.
    wire::Reach locate(const IpAddress &local, const Entrance &master, std::uint32_t zone);
    const Secret &run() const { return run_; }
    PeerId self() const { return self_; }
    /// This peer's certificate has arrived: begins the handshakes that waited for it.
    void identity_ready();
    /// Adds an accepted, unauthenticated connection.
    void take(asio::ip::tcp::socket socket) { take(std::move(socket), {}); }
    Credentials &credentials() { return credentials_; }
    Workers &workers() { return workers_; }
    WorkerChoice &worker_choice() { return worker_choice_; }
    FlightRecorder &recorder() { return recorder_; }
    /// Replaces the link to that peer, if there is one.
    void make(const wire::OpenLink &how);
    /// Passes a Punch or a UseRelay to the attempt that it names.
    template <class Order> void guide(const Order &order) {
        const auto &all = wire::is_trial(order.attempt) ? trials_ : links_;
        const auto found = all.find(order.other);
        if (found != all.end() && found->second->attempt() == order.attempt && found->second->finder())
            found->second->finder()->on(order);
    }
    /// Closes the link to that peer, if there is one. The consumers' link_down() is called in any case.
    void drop(PeerId other);
    /// Closes all links. The consumers are not called.
    void drop_all();
    /// Closes all links, and clears all consumers. May be repeated from the start if it throws.
    void clear(const Error &why);
    /// Every 25 milliseconds. `master_up_since`: when the control connection came up, if it is up. Frames that wait for a future
    /// view are given up only while it is.
    void tick(Time now, std::optional<Time> master_up_since);
    /// After clear(), if this object threw: closes the unauthenticated connections, and restarts accepting and the timer.
    void start_over();
    /// Closes all sockets and cancels all timers. The object is not used after this.
    void shut();

    /// The link to that peer; null if there is none, or it is not up.
    Link *up(PeerId other);
    /// Requests a link to a member of the group, and keeps it from being closed as unused. Call it at intervals while the link is
    /// used. LinkOwner and the consumers learn when it is up.
    void need(PeerId other) { owner_.on_link_needed(other); }
    template <class F> void for_each(F &&f) {
        for (auto &[id, link] : links_)
            f(*link);
    }

private:
    /// A connection that no link has adopted yet.
    struct Pending {
        std::shared_ptr<asio::ip::tcp::socket> socket;  ///< waits for this peer's certificate; null after that
        std::shared_ptr<Greeting> greeting;             ///< in the handshake
        std::shared_ptr<Lane> lane;                     ///< after it
        std::string remote;
        Time since;
        std::optional<PeerId> proven;           ///< by the handshake; nullopt over plain TCP
        std::optional<tls::LinkSecret> secret;  ///< of the handshake
        std::optional<wire::LinkHello> hello;   ///< arrived before the master's OpenLink
        Buffer payload;
        Route route = {};
    };

    Intake on_header(Lane &lane, const wire::FrameHeader &header) override;
    bool on_frame(Lane &lane, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    bool next_frame(Lane &, OutFrame &) override { return false; }
    void on_lane_down(Lane &lane, const std::string &why) override;
    void on_link_up(Link &link) override;
    void on_link_down(Link &link, const std::string &why) override;

    void tell_master(const wire::ToMaster &message) override { owner_.send_to_master(message); }
    SocketAddress completed(SocketAddress address) const override;
    Destination destination_of(const wire::UseRelay &order) const override;
    std::shared_ptr<MappedPorts> mapped_ports() override;
    void take(asio::ip::tcp::socket socket, const Route &route) override;
    void drop_trial(PeerId other);

    Status bind(asio::ip::tcp::acceptor &acceptor, const asio::ip::tcp::endpoint &endpoint);
    void accept();
    int accept_some();
    void take_local(Fd socket);
    void share_uplink(Time now);
    void search_lanes();
    void make_room();
    void sweep();
    bool assign(std::list<Pending>::iterator pending);
    void greet(std::list<Pending>::iterator pending);
    void greeted(Greeting &greeting, Duration round_trip, const std::string &why);
    std::optional<tls::Session::KnownLink> find_link(std::string_view name) const;
    void close(const Pending &pending);
    void close_pending();
    void log_refusal(const std::string &remote, const std::string &why);
    std::list<Pending>::iterator find(const Lane &lane);

    asio::io_context &io_;
    LinkOwner &owner_;
    const Options &options_;
    Workers &workers_ = Workers::of(io_);
    UplinkShares uplink_;
    WorkerChoice worker_choice_{options_.workers};
    Credentials credentials_;
    FrameConsumers consumers_;
    FlightRecorder recorder_;
    asio::ip::tcp::acceptor acceptor_;
    LocalListener local_;
    asio::steady_timer sweeper_;
    bool accepting_ = false;
    bool shut_ = false;
    std::uint16_t port_ = 0;
    std::uint32_t zone_ = 0;
    std::uint32_t listen_zone_ = 0;
    Secret run_{};
    PeerId self_;
    Duration dead_after_ = std::chrono::seconds(10);
    std::map<PeerId, std::shared_ptr<Link>> links_;
    std::map<PeerId, std::shared_ptr<Link>> trials_;  ///< the consumers do not know them
    Entrance master_;
    std::weak_ptr<MappedPorts> mapped_ports_;
    std::list<Pending> pending_;  ///< oldest first
    LogQuota refusals_;
};

}  // namespace pccl::peer
