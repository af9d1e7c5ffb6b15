// See link_table.h.
#include "peer/link/link_table.h"

#include <algorithm>
#include <cerrno>
#include <cstring>

#include <asio/ip/v6_only.hpp>

#include "base/log.h"
#include "net/interfaces.h"
#include "peer/link/endpoint.h"
#include "protocol/link_claim.h"
#include "system/descriptors.h"
#include "system/port_holder.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::FrameKind;

namespace {

constexpr std::size_t kMaxPending = 512;
constexpr int kAcceptsAtOnce = 64;
/// For a peer that reaches the master without the proxy. A lost SYN is sent again after a second.
constexpr Duration kProxyForRelayAfter = std::chrono::milliseconds(1250);

}  // namespace

LinkTable::LinkTable(asio::io_context &io, LinkOwner &owner, const Options &options)
    : io_(io), owner_(owner), options_(options), credentials_(options.security), acceptor_(io),
      local_(io, [this](Fd socket) { take_local(std::move(socket)); }), sweeper_(io) {}

LinkTable::~LinkTable() { shut(); }

void LinkTable::shut() {
    shut_ = true;
    drop_all();
    close_pending();
    asio::error_code ignored;
    acceptor_.close(ignored);
    sweeper_.cancel();
    local_.close();
}

void LinkTable::close(const Pending &pending) {
    if (pending.greeting) pending.greeting->close();
    if (pending.lane) pending.lane->close();
}

Status LinkTable::bind(asio::ip::tcp::acceptor &acceptor, const asio::ip::tcp::endpoint &endpoint) {
    const bool v6 = endpoint.protocol() == asio::ip::tcp::v6();
    Fd fd = open_stream(v6);
    if (!fd) return Error{pcclRankConnectionFailed, std::strerror(errno)};
    asio::error_code error;
    acceptor.assign(endpoint.protocol(), fd.get(), error);
    if (error) return Error{pcclRankConnectionFailed, error.message()};
    fd.release();
    // The port can be used while connections of an earlier process on it are in TIME_WAIT.
    sys::allow_rebinding(acceptor.native_handle());
    if (!error && v6) acceptor.set_option(asio::ip::v6_only(!endpoint.address().is_unspecified()), error);
    if (!error) tune_before_connecting(acceptor.native_handle(), options_.congestion_control);
    if (!error) acceptor.bind(endpoint, error);
    if (!error) acceptor.listen(1024, error);
    if (!error) return {};
    asio::error_code ignored;
    acceptor.close(ignored);
    return Error{pcclRankConnectionFailed, error.message()};
}

Status LinkTable::listen() {
    if (!options_.congestion_control.empty()) {
        if (auto offered = check_congestion_control(options_.congestion_control); !offered) return offered;
    }
    std::vector<asio::ip::address> addresses;
    if (options_.listen_host.empty()) {
        addresses = {asio::ip::address_v6::any(), asio::ip::address_v4::any()};  // the second one for systems without IPv6
        // Other systems let a listener for IPv4 take the connections of another process that listens for both families.
        if (!sys::kIsLinux && open_stream(true)) addresses.pop_back();
    } else {
        const auto ip = parse_ip(options_.listen_host);
        if (!ip) return Error{pcclInvalidArgument, "listen_address: " + ip.error().what};
        listen_zone_ = ip->zone;
        addresses = {to_endpoint({*ip, 0}).address()};
    }
    std::string last;
    for (std::uint32_t port = options_.port_first; port <= options_.port_last; ++port) {
        for (const auto &address : addresses) {
            const auto bound = bind(acceptor_, {address, static_cast<std::uint16_t>(port)});
            if (!bound) {
                last = bound.error().what;
                continue;
            }
            port_ = acceptor_.local_endpoint().port();
            accept();
            sweep();
            return {};
        }
    }
    const std::string holder = port_holder(options_.port_first);
    return Error{pcclRankConnectionFailed,
                 "cannot listen on any port from " + std::to_string(options_.port_first) + " to " +
                     std::to_string(options_.port_last) + ": " + last +
                     (holder.empty() ? "" : " (port " + std::to_string(options_.port_first) + ": " + holder + ")")};
}

void LinkTable::accept() {
    accepting_ = true;
    acceptor_.async_wait(asio::ip::tcp::acceptor::wait_read, [this](const asio::error_code &error) {
        if (shut_ || error == asio::error::operation_aborted) return;
        const int failed = error ? error.value() : accept_some();
        if (failed == 0) return accept();
        // Most likely out of descriptors. Existing connections are not affected. The next sweep() accepts again.
        accepting_ = false;
        if (refusals_.admit(monotonic_now()))
            PCCL_LOG_WARN("cannot accept connections at present: %s. Retrying every second", std::strerror(failed));
    });
}

/// Accepts a limited number of connections. Returns 0, or the errno that prevents accepting.
int LinkTable::accept_some() {
    asio::error_code error;
    const auto protocol = acceptor_.local_endpoint(error).protocol();
    for (int i = 0; i < kAcceptsAtOnce; ++i) {
        Fd fd = accept_stream(acceptor_.native_handle());
        if (!fd) {
            switch (errno) {
            case EAGAIN: return 0;
            case EBADF:
            case EINVAL:
            case EMFILE:
            case ENFILE:
            case ENOBUFS:
            case ENOMEM: return errno;
            default: continue;  // the connection has ended already
            }
        }
        asio::ip::tcp::socket socket(io_);
        socket.assign(protocol, fd.get(), error);
        if (error) continue;
        fd.release();
        take(std::move(socket));
    }
    return 0;
}

/// Closes the oldest connection that no link has adopted, if there are too many.
void LinkTable::make_room() {
    if (pending_.size() < kMaxPending) return;
    close(pending_.front());
    pending_.pop_front();
}

void LinkTable::take_local(Fd socket) {
    auto connection = Connection::through_memory(io_, std::move(socket), false);
    if (!connection) return;
    make_room();
    const auto lane = std::make_shared<Lane>(std::move(*connection), *this);
    Pending pending;
    pending.lane = lane;
    pending.remote = lane->remote();
    pending.since = monotonic_now();
    pending_.push_back(std::move(pending));
    lane->start();
}

void LinkTable::take(asio::ip::tcp::socket socket, const Route &route) {
    make_room();
    asio::error_code ignored;
    const auto remote = socket.remote_endpoint(ignored);
    Route complete = route;
    if (!ignored && route.way == wire::Way::direct) complete.address = {to_ip(remote.address()), remote.port()};
    const std::string from = ignored ? "an unknown address" : to_string(SocketAddress{to_ip(remote.address()), remote.port()});
    pending_.push_back({std::make_shared<asio::ip::tcp::socket>(std::move(socket)),
                        nullptr,
                        nullptr,
                        from,
                        monotonic_now(),
                        {},
                        {},
                        {},
                        nullptr,
                        complete});
    if (credentials_.ready()) greet(std::prev(pending_.end()));
}

void LinkTable::identity_ready() {
    for (auto it = pending_.begin(); it != pending_.end();) {
        const auto current = it++;
        if (current->socket) greet(current);
    }
}

void LinkTable::greet(std::list<Pending>::iterator pending) {
    auto session = credentials_.accept([this](std::string_view name) { return find_link(name); });
    if (!session) {
        log_refusal(pending->remote, session.error().what);
        pending_.erase(pending);
        return;
    }
    asio::ip::tcp::socket socket = std::move(*pending->socket);
    pending->socket.reset();
    const Duration round_trip = tune_connected(socket.native_handle(), options_.congestion_control, pending->route.round_trip);
    const auto greeting =
        std::make_shared<Greeting>(std::move(socket), std::move(*session),
                                   [this, round_trip](Greeting &g, const std::string &why) { greeted(g, round_trip, why); });
    pending->greeting = greeting;
    greeting->start();
}

/// A link whose first lane is up may be resumed by the peer that dialled it.
std::optional<tls::Session::KnownLink> LinkTable::find_link(std::string_view name) const {
    for (const auto &[other, link] : links_) {
        if (!link->dials() && link->up() && link->secret() && link->name() == name)
            return tls::Session::KnownLink{*link->secret(), credentials_.name_of(other)};
    }
    return std::nullopt;
}

void LinkTable::greeted(Greeting &greeting, Duration round_trip, const std::string &why) {
    const auto pending = std::ranges::find_if(pending_, [&](const Pending &p) { return p.greeting.get() == &greeting; });
    if (pending == pending_.end()) return;
    const tls::Session *const session = greeting.session();
    std::string problem = why;
    if (session && session->not_tls())
        problem += ". Plain TCP is used only if PCCL_INSECURE=1 is set at every peer and the master runs with --insecure";
    if (problem.empty() && session) {
        const auto name = session->peer();
        if (!name)
            problem = "its certificate names no peer";
        else if (name->run != credentials_.name_of(self_).run)
            problem = "its certificate belongs to another run";
        else
            pending->proven = name->peer;
        pending->secret = session->link_secret();
        pending->route.records = greeting.records();
    }
    if (!problem.empty()) {
        // A search can reach the wrong peer. The end that has refused the certificate reports it if it finds no other path.
        if (problem.starts_with(tls::kRefusedByOtherEnd))
            PCCL_LOG_INFO("connection from %s closed: %s", pending->remote.c_str(), problem.c_str());
        else
            log_refusal(pending->remote, problem);
        greeting.close();
        pending_.erase(pending);
        return;
    }
    const auto lane = std::make_shared<Lane>(
        Connection::over_tcp(std::move(greeting.socket()), std::move(greeting.stream()), round_trip), *this);
    pending->lane = lane;
    pending->greeting.reset();
    lane->start();
}

/// Every second: closes connections that have not sent a hello in time.
void LinkTable::sweep() {
    sweeper_.expires_after(std::chrono::seconds(1));
    sweeper_.async_wait([this](const asio::error_code &error) {
        if (shut_ || error) return;
        const Time now = monotonic_now();
        while (!pending_.empty() && now - pending_.front().since > wire::kHelloTimeout) {
            const Pending &oldest = pending_.front();
            log_refusal(oldest.remote, (oldest.hello  ? "the master has not requested its link within "
                                        : oldest.lane ? "no hello within "
                                                      : "no TLS handshake within ") +
                                           to_string(wire::kHelloTimeout));
            close(pending_.front());
            pending_.pop_front();
        }
        if (const auto more = refusals_.take_unlogged(now))
            PCCL_LOG_WARN("%llu more connections were refused in the last minutes", static_cast<unsigned long long>(more));
        if (!accepting_) accept();
        local_.resume();
        sweep();
    });
}

/// Warnings are limited, because anyone can open thousands of connections.
void LinkTable::log_refusal(const std::string &remote, const std::string &why) {
    if (refusals_.admit(monotonic_now()))
        PCCL_LOG_WARN("connection from %s refused: %s", remote.c_str(), why.c_str());
    else
        PCCL_LOG_DEBUG("connection from %s refused: %s", remote.c_str(), why.c_str());
}

void LinkTable::set_identity(const Secret &run, PeerId self, Duration dead_after) {
    if (options_.local_links && (run != run_ || self != self_)) local_.listen(run, self);
    run_ = run;
    self_ = self;
    dead_after_ = dead_after;
}

wire::Reach LinkTable::locate(const IpAddress &local, const Entrance &master, std::uint32_t zone) {
    master_ = master;
    if (!master.proxied() && master.address.ip.unspecified()) master_.address.ip = local;  // 0.0.0.0 leads to this host
    zone_ = zone;
    std::vector<OwnNetwork> own = own_networks();
    if (const auto only = parse_ip(options_.listen_host); only && !only->unspecified())
        std::erase_if(own, [&](const OwnNetwork &network) { return network.ip != *only; });
    std::stable_partition(own.begin(), own.end(), [&](const OwnNetwork &network) { return network.ip == local; });
    own.resize(std::min(own.size(), wire::kMaxInterfaces));
    wire::Reach reach{host_number(), port_, local, is_of_this_host(master.address.ip), {}};
    if (master.address.ip.is_private()) reach.to_master = wire::MasterWay::private_address;
    if (master.proxied()) reach.to_master = wire::MasterWay::proxy;
    for (const OwnNetwork &network : own) {
        reach.interfaces.push_back(network.ip);
        reach.networks.push_back({network.bits, network.tunnel});
    }
    return reach;
}

SocketAddress LinkTable::completed(SocketAddress address) const {
    if (address.ip.unspecified()) address.ip = master_.address.ip;
    if (address.port == 0) address.port = master_.address.port;
    if (address.ip.link_local()) address.ip.zone = listen_zone_ != 0 ? listen_zone_ : zone_;
    return address;
}

Destination LinkTable::destination_of(const wire::UseRelay &order) const {
    const SocketAddress first = completed(order.relay);
    Destination relay{{order.name, first.port}, {first}};
    for (const SocketAddress &address : order.more)
        relay.addresses.push_back(completed(address));
    // The proxy knows the master by its name.
    const auto is_unknown = [](const SocketAddress &address) { return address.ip.unspecified(); };
    if (std::erase_if(relay.addresses, is_unknown) > 0 && order.name.empty()) relay.name.host = master_.asked.host;
    if (master_.proxied() || first != master_.address) relay.proxy = options_.security.proxy;
    if (!master_.proxied()) relay.proxy_after = kProxyForRelayAfter;
    return relay;
}

std::shared_ptr<MappedPorts> LinkTable::mapped_ports() {
    if (auto known = mapped_ports_.lock(); known && known->is_fresh()) return known;
    auto ports = std::make_shared<MappedPorts>(io_);
    ports->ask(master_.address);
    mapped_ports_ = ports;
    return ports;
}

void LinkTable::drop_trial(PeerId other) {
    if (const auto trial = trials_.extract(other)) trial.mapped()->close();
}

void LinkTable::make(const wire::OpenLink &how) {
    const bool is_trial = wire::is_trial(how.attempt);
    is_trial ? drop_trial(how.other) : drop(how.other);
    const wire::LinkHello hello{run_, self_, how.other, how.attempt, how.token};
    const auto link = std::make_shared<Link>(io_, static_cast<LinkOwner &>(*this), static_cast<PathServices &>(*this), consumers_,
                                             recorder_, how, hello, options_, credentials_, worker_choice_, dead_after_);
    (is_trial ? trials_ : links_)[how.other] = link;
    // The handshakes of many links fill a slow uplink. Its queue then looks like a long path, which calls for more lanes.
    constexpr std::size_t kMostEagerLinks = 7;
    if (links_.size() > kMostEagerLinks)
        for (const auto &[other, one] : links_)
            one->defer_lanes();
    link->start();
    for (auto it = pending_.begin(); it != pending_.end();) {
        const auto current = it++;
        if (current->hello) assign(current);
    }
}

void LinkTable::drop(PeerId other) {
    drop_trial(other);
    if (const auto found = links_.find(other); found != links_.end()) {
        found->second->close();
        links_.erase(found);
    }
    for (FrameConsumer *consumer : consumers_)
        consumer->link_down(other);
}

void LinkTable::drop_all() {
    while (!trials_.empty())
        drop_trial(trials_.begin()->first);
    for (auto &[id, link] : links_)
        link->close();
    links_.clear();
}

Link *LinkTable::up(PeerId other) {
    const auto found = links_.find(other);
    return found != links_.end() && found->second->up() ? found->second.get() : nullptr;
}

void LinkTable::close_pending() {
    for (auto &pending : pending_)
        close(pending);
    pending_.clear();
}

void LinkTable::start_over() {
    close_pending();
    if (!acceptor_.is_open()) return;
    asio::error_code ignored;
    acceptor_.cancel(ignored);
    sweeper_.cancel();
    accept();
    sweep();
}

void LinkTable::clear(const Error &why) {
    drop_all();
    for (FrameConsumer *consumer : consumers_)
        consumer->clear(why);
}

void LinkTable::tick(Time now, std::optional<Time> master_up_since) {
    worker_choice_.tick(now);
    for (auto &[id, link] : links_) {
        link->tick(now);
        if (master_up_since) link->check_held(now, *master_up_since);
    }
    for (FrameConsumer *consumer : consumers_)
        consumer->tick(now);
    share_uplink(now);
    search_lanes();
}

/// Links that share a card also gain by taking each other's part of it, so they have a common limit.
void LinkTable::search_lanes() {
    constexpr std::size_t kMostOfOneLink = 32;
    constexpr std::size_t kMostOfAllLinks = 64;
    std::size_t active = 0;
    for_each([&](const Link &link) { active += link.has_producers(); });
    if (active == 0) return;
    for_each([&](Link &link) { link.search_lanes(std::clamp<std::size_t>(kMostOfAllLinks / active, 1, kMostOfOneLink)); });
}

void LinkTable::share_uplink(Time now) {
    std::vector<UplinkShares::Demand> demands;
    Duration round_trip{};
    for_each([&](const Link &link) {
        const auto demand = link.demand();
        if (!demand) return;
        demands.push_back(*demand);
        round_trip = std::max(round_trip, link.round_trip());
    });
    uplink_.observe(now, round_trip, demands);
    for_each([&](Link &link) { link.set_share(uplink_.share_of(link.other())); });
}

void LinkTable::on_link_up(Link &link) {
    if (wire::is_trial(link.attempt())) return owner_.on_link_up(link);
    owner_.on_link_up(link);
    for (FrameConsumer *consumer : consumers_)
        consumer->link_up(link);
}

void LinkTable::on_link_down(Link &link, const std::string &why) {
    const PeerId other = link.other();
    if (wire::is_trial(link.attempt())) return drop_trial(other);
    if (const auto found = links_.find(other); found != links_.end() && found->second.get() == &link) links_.erase(found);
    for (FrameConsumer *consumer : consumers_)
        consumer->link_down(other);
    owner_.on_link_down(link, why);
}

std::list<LinkTable::Pending>::iterator LinkTable::find(const Lane &lane) {
    return std::ranges::find_if(pending_, [&](const Pending &p) { return p.lane.get() == &lane; });
}

Intake LinkTable::on_header(Lane &lane, const FrameHeader &header) {
    const auto pending = find(lane);
    if (pending == pending_.end()) return Intake::reject("a connection that was closed");
    if (pending->hello) return Intake::hold();
    if (header.kind != FrameKind::link_hello || (header.bytes > wire::kMaxLinkHelloBytes && header.bytes != wire::kProofBytes)) {
        return Intake::reject("a first frame that is not a link_hello");
    }
    pending->payload = Buffer(new std::byte[header.bytes]);
    return {Intake::Action::take, pending->payload.get(), pending->payload, nullptr, ""};
}

bool LinkTable::on_frame(Lane &lane, const FrameHeader &header, std::byte *payload, const Buffer &) {
    const auto pending = find(lane);
    if (pending == pending_.end()) return true;
    wire::LinkHello hello;
    wire::Reader read(std::span(payload, header.bytes));
    read(hello);
    if (header.bytes == wire::kProofBytes ? !read.ok() : !read.finished()) {
        log_refusal(lane.remote(), "a malformed hello");
        lane.close();
        pending_.erase(pending);
        return true;
    }
    pending->hello = hello;
    assign(pending);
    return true;
}

/// Gives a connection whose hello has arrived to its link. False: it waits for the master's OpenLink, or it was refused.
bool LinkTable::assign(std::list<Pending>::iterator pending) {
    const auto &hello = *pending->hello;
    const auto &all = wire::is_trial(hello.attempt) ? trials_ : links_;
    const auto found = all.find(hello.from);
    std::optional<protocol::OrderedLink> ordered;
    if (found != all.end()) ordered = {found->second->attempt(), !found->second->may_be_dialled(), found->second->hello().token};
    const auto verdict = protocol::judge_link(hello, pending->proven, run_, self_, ordered ? &*ordered : nullptr);
    if (verdict.kind == protocol::LinkVerdict::Kind::wait) return false;
    const Pending taken = std::move(*pending);
    pending_.erase(pending);
    if (verdict.kind == protocol::LinkVerdict::Kind::refuse) {
        log_refusal(taken.remote, verdict.why);
        taken.lane->close();
        return false;
    }
    const auto link = found->second;
    if (!link->adopts()) {  // both ends have dialled
        taken.lane->close();
        return false;
    }
    link->adopt(taken.lane, taken.secret, taken.route);
    return true;
}

void LinkTable::on_lane_down(Lane &lane, const std::string &why) {
    const auto pending = find(lane);
    if (pending == pending_.end()) return;
    PCCL_LOG_INFO("connection from %s closed: %s", lane.remote().c_str(), why.c_str());
    pending_.erase(pending);
}

}  // namespace pccl::peer
