// See path_finder.h.
#include "peer/link/path_finder.h"

#include "peer/link/relaying.h"
#include "system/tcp_health.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;

constexpr Duration kLookInterval = 25ms;
constexpr Duration kHeadStart = 250ms;  ///< of a preferred address; RFC 8305, section 5
/// While a handshake runs, the next way waits this much longer. A wrong host can accept a connection and stay silent.
constexpr Duration kForHandshake = 1500ms;
/// A relay is requested after this time, or earlier if a simultaneous open has sent its SYN twice.
constexpr Duration kRelayAfter = 2s, kForPunch = 1100ms;
constexpr std::size_t kMostFailures = 8;

std::string advice_for(const SocketAddress &address) {
    if (!address.ip.link_local() || address.ip.zone != 0) return "";
    return ". A link-local address needs an interface: give this peer a listen_address with a zone, for example fe80::1%eth0";
}

}  // namespace

PathFinder::PathFinder(asio::io_context &io, PathServices &services, std::string congestion_control, wire::OpenLink how,
                       Callbacks callbacks)
    : services_(services), congestion_control_(std::move(congestion_control)), how_(std::move(how)),
      callbacks_(std::move(callbacks)), sockets_(io, {congestion_control_, how_.search.small_segments}), timer_(io) {}

void PathFinder::start() {
    const wire::Search &search = how_.search;
    if (!search.both) return dial(how_.address);
    began_ = monotonic_now();
    untried_.assign(search.more.begin(), search.more.end());
    untried_.push_front(how_.address);
    if (!search.only_relay) dial_at_ = std::chrono::milliseconds(search.dial_after_ms);
    if (!search.only_relay && search.punch_after_ms > 0) punch_at_ = std::chrono::milliseconds(search.punch_after_ms);
    if (how_.dial && !wire::is_trial(how_.attempt)) relay_at_ = kRelayAfter;
    advance();
}

void PathFinder::advance() {
    const Duration passed = monotonic_now() - began_;
    if (passed > wire::kHelloTimeout) {  // both ends have made all lanes that they will
        for (const auto &meeting : {punching_, relaying_}) {
            if (meeting) meeting->close();
        }
        ports_.reset();
        return;
    }
    const auto is_due = [&](std::optional<Duration> &at) {
        const bool due = !settled_ && at && passed >= *at + (shakes_hands() ? kForHandshake : Duration(0));
        if (due) at.reset();
        return due;
    };
    if (is_due(dial_at_)) {
        const bool has_head_start = how_.search.preferred && untried_.size() > how_.search.more.size();
        // Behind a proxy, the address of the master can be unknown.
        if (const SocketAddress address = services_.completed(untried_.front()); !address.ip.unspecified()) dial(address);
        untried_.pop_front();
        if (!untried_.empty()) dial_at_ = passed + (has_head_start ? kHeadStart : Duration(0));
    }
    if (is_due(punch_at_)) offer_punch();
    if (is_due(relay_at_)) services_.tell_master(wire::NeedRelay{how_.other, how_.attempt});
    timer_.expires_after(!settled_ && (dial_at_ || punch_at_ || relay_at_) ? kLookInterval : Duration(wire::kHelloTimeout));
    timer_.async_wait([self = shared_from_this()](const asio::error_code &error) {
        if (!error && !self->closed_) self->advance();
    });
}

void PathFinder::dial(const SocketAddress &address) {
    unanswered_.push_back(address);
    sockets_.connect(
        address, [self = shared_from_this(), address, began = monotonic_now()](const SocketPtr &socket, const std::string &why) {
            std::erase(self->unanswered_, address);
            Route route{wire::Way::direct, address};
            if (!reports_tcp_health()) route.round_trip = monotonic_now() - began;
            if (why.empty()) return self->greet(std::move(*socket), route);
            self->failed("cannot connect to " + to_string(address) + ": " + why + advice_for(address));
        });
}

/// Without a further lane the link is only slower.
void PathFinder::failed(std::string why) {
    if (settled_) return;
    note(std::move(why));
    if (dial_at_) dial_at_ = Duration(0);
    if (!how_.search.both) callbacks_.exhausted();
}

void PathFinder::note(std::string failure) {
    const bool is_new = std::ranges::find(failures_, failure) == failures_.end();
    if (is_new && failures_.size() < kMostFailures) failures_.push_back(std::move(failure));
}

std::string PathFinder::why(Duration waited) const {
    std::string all;
    for (const SocketAddress &address : unanswered_)
        all += (all.empty() ? "" : " or ") + to_string(address);
    if (all.empty() && failures_.empty() && shaking_.empty() && !how_.search.only_relay) all = to_string(how_.address);
    if (!all.empty()) all = "no answer from " + all + " within " + to_string(waited);
    const auto add = [&](const std::string &part) { all += (all.empty() ? "" : "; ") + part; };
    std::ranges::for_each(failures_, add);
    for (const auto &[greeting, address] : shaking_)
        add(to_string(address) + " accepts a connection and does not finish its handshake");
    for (const auto &meeting : {punching_, relaying_}) {
        if (meeting) add(meeting->why());
    }
    return all;
}

// ------------------------------------------------------------------------------------------------------------------ meetings --

void PathFinder::offer_punch() {
    ports_ = services_.mapped_ports();
    ports_->then([weak = weak_from_this()] {
        const auto self = weak.lock();
        if (!self || !self->ports_) return;
        const auto round_trip_us = static_cast<std::uint32_t>(self->ports_->round_trip().count());
        self->services_.tell_master(wire::PunchOffer{self->how_.other, self->how_.attempt, self->ports_->outer(), round_trip_us});
    });
}

Meeting::Found PathFinder::meeting_callback() {
    return [weak = weak_from_this()](Socket socket, const Route &route) {
        if (const auto self = weak.lock()) self->met(std::move(socket), route);
    };
}

void PathFinder::on(const wire::Punch &order) {
    if (!ports_ || punching_ || settled_) return;
    if (relay_at_) relay_at_ = std::min(*relay_at_, monotonic_now() - began_ + kForPunch + Duration(order.round_trip_us));
    const auto punching = std::make_shared<Punching>(sockets_.loop(), sockets_.options(), ports_, meeting_callback());
    punching_ = punching;
    punching->start(order, how_);
}

void PathFinder::on(const wire::UseRelay &order) {
    if (relaying_ || settled_ || closed_) return;
    const auto relaying = std::make_shared<Relaying>(sockets_.loop(), sockets_.options(), order, services_.destination_of(order),
                                                     how_, meeting_callback());
    relaying_ = relaying;
    relaying->start();
}

/// The end with `dial` is the client of the handshake. The other one waits until that begins.
void PathFinder::met(Socket socket, const Route &route) {
    if (how_.dial) return greet(std::move(socket), route);
    const SocketPtr waiting = unused_.emplace_back(std::make_shared<Socket>(std::move(socket)));
    waiting->async_wait(Socket::wait_read, [self = shared_from_this(), waiting, route](asio::error_code error) {
        std::erase(self->unused_, waiting);
        if (!error && !self->closed_ && waiting->available(error) > 0) self->services_.take(std::move(*waiting), route);
    });
}

// ---------------------------------------------------------------------------------------------------------------- handshakes --

void PathFinder::greet(Socket socket, const Route &route) {
    Route measured = route;
    measured.round_trip = tune_connected(socket.native_handle(), congestion_control_, route.round_trip);
    auto session = callbacks_.session();
    if (!session) return failed("cannot connect to " + to_string(route.address) + ": " + session.error().what);
    const auto greeting = std::make_shared<Greeting>(
        std::move(socket), std::move(*session),
        [self = shared_from_this(), measured](Greeting &g, const std::string &why) { self->greeted(g, measured, why); });
    shaking_.emplace_back(greeting, route.address);
    greeting->start();
}

void PathFinder::greeted(Greeting &greeting, const Route &route, const std::string &why) {
    std::erase_if(shaking_, [&](const auto &g) { return g.first.get() == &greeting; });
    if (!why.empty()) return failed("the handshake with " + to_string(route.address) + " failed: " + why);
    // The kernel has no measurement of a SYN that was sent twice, as that of a simultaneous open often is.
    const Duration round_trip = route.round_trip > Duration(0)
                                    ? route.round_trip
                                    : tune_connected(greeting.socket().native_handle(), congestion_control_);
    const auto secret = greeting.session() ? greeting.session()->link_secret() : std::optional<tls::LinkSecret>();
    Route agreed = route;
    agreed.records = greeting.records();
    callbacks_.found(
        {Connection::over_tcp(std::move(greeting.socket()), std::move(greeting.stream()), round_trip), agreed, secret});
}

/// Handshakes that have begun continue, because the other end would log their end as a fault.
void PathFinder::settle(wire::Way way) {
    settled_ = true;
    sockets_.close();
    unanswered_.clear();
    ports_.reset();
    if (punching_ && way != wire::Way::punched) punching_->close();
    if (relaying_ && way != wire::Way::relayed) relaying_->close();
}

void PathFinder::close() {
    closed_ = true;
    settle(wire::Way::direct);
    timer_.cancel();
    for (const auto &[greeting, address] : std::exchange(shaking_, {}))
        greeting->close();
    asio::error_code ignored;
    for (const SocketPtr &socket : std::exchange(unused_, {}))
        socket->close(ignored);
}

}  // namespace pccl::peer
