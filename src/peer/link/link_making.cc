// How a link comes up: the choice of its first connection, and its further lanes. See link.h.
#include <algorithm>
#include <cerrno>

#include "net/interfaces.h"
#include "peer/link/credentials.h"
#include "peer/link/link.h"
#include "peer/link/local_listener.h"

namespace pccl::peer {
namespace {

/// If a peer on this host does not listen for local connections yet: the number of times that it is dialled again, and the
/// interval.
constexpr int kLocalDials = 10;
constexpr Duration kLocalRetry = std::chrono::milliseconds(2);
/// An attempt in which a host has answered at last gets this much more time.
constexpr Duration kLateAnswer = std::chrono::milliseconds(2500);
/// A proof that has no answer after this time and these round trips has failed.
constexpr Duration kProofLimit = std::chrono::seconds(2);
constexpr int kProofRoundTrips = 4;

Duration proof_limit(const Lane &lane) { return kProofLimit + kProofRoundTrips * lane.round_trip(); }

}  // namespace

void Link::start() {
    if (!leads_ && !how_.search.both) return;
    // close() ends the callbacks of the finder, and precedes the end of this object.
    PathFinder::Callbacks callbacks{
        [this] { return credentials_.dial(other(), name(), up_ ? secret_ : std::nullopt); },
        [this](PathFinder::Found connection) { found(std::move(connection)); },
        [this] { fail(finder_->why(options_.connect_timeout)); },
    };
    wire::OpenLink complete = how_;
    complete.address = route_.address;
    finder_ =
        std::make_shared<PathFinder>(io_, services_, options_.congestion_control, std::move(complete), std::move(callbacks));
    if (!leads_) return finder_->start();
    const Duration brief = std::chrono::milliseconds(how_.search.limit_ms);
    await_first_lane(brief > Duration(0) ? std::min(brief, options_.connect_timeout) : options_.connect_timeout, {});
    dial_lane();
}

void Link::await_first_lane(Duration limit, Duration waited) {
    timer_.expires_after(limit);
    timer_.async_wait([self = shared_from_this(), limit, waited](const asio::error_code &error) {
        if (error || self->up_ || self->closed_) return;
        const bool is_answered = self->finder_->shakes_hands() || !self->greeting_.empty();
        if (self->how_.search.both && is_answered && waited == Duration(0)) return self->await_first_lane(kLateAnswer, limit);
        self->fail(self->finder_->why(waited + limit));
    });
}

/// False: the other peer must be dialled over TCP.
bool Link::dial_locally() {
    Fd socket = tries_locally_ ? LocalListener::dial(hello_.run, hello_.to) : Fd();
    if (tries_locally_ && !socket && errno == ECONNREFUSED && dialled_locally_ < kLocalDials &&
        is_of_this_host(route_.address.ip)) {
        ++dialled_locally_;  // it may listen in a moment: the master has only just welcomed it
        local_retry_.expires_after(kLocalRetry);
        local_retry_.async_wait([self = shared_from_this()](const asio::error_code &error) {
            if (!error && !self->closed_) self->dial_lane();
        });
        return true;
    }
    auto connection = socket ? Connection::through_memory(io_, std::move(socket), true) : std::nullopt;
    tries_locally_ = connection.has_value();
    if (connection) dialled(std::make_shared<Lane>(std::move(*connection), *this));
    return tries_locally_;
}

void Link::dial_lane() {
    if (dial_locally()) return;
    up_ ? finder_->dial(route_.address) : finder_->start();
}

std::string Link::name() const {
    const bool accepted = up_ && !dials_;
    return std::to_string((accepted ? hello_.to : hello_.from).value) + "-" +
           std::to_string((accepted ? hello_.from : hello_.to).value) + "-" + std::to_string(hello_.attempt);
}

void Link::found(PathFinder::Found found) {
    if (!up_) {
        found_.push_back(std::move(found));
        return offer_next();
    }
    const bool same_path =
        found.route.way == route_.way && (route_.way != wire::Way::direct || found.route.address == route_.address);
    if (dials_ && same_path && !wire::is_trial(attempt())) dialled(std::make_shared<Lane>(std::move(found.connection), *this));
}

void Link::offer_next() {
    if (!greeting_.empty() || found_.empty()) return;
    PathFinder::Found next = std::move(found_.front());
    found_.pop_front();
    route_ = next.route;
    secret_ = next.secret;
    const auto lane = std::make_shared<Lane>(std::move(next.connection), *this);
    if (how_.search.proves) await_proof(lane);
    dialled(lane);
}

/// Another connection gets its turn only if the other end cannot have taken this one.
void Link::await_proof(const std::shared_ptr<Lane> &lane) {
    proof_timer_.expires_after(proof_limit(*lane));
    proof_timer_.async_wait([self = shared_from_this(), weak = std::weak_ptr(lane)](const asio::error_code &error) {
        const auto offered = weak.lock();
        if (error || self->up_ || self->closed_ || std::ranges::count(self->greeting_, offered) == 0) return;
        const std::string failure = "the path to " + to_string(self->route_.address) +
                                    " carries small packets and no large ones" +
                                    (self->how_.search.small_segments ? ", even with small segments" : "");
        self->fault_ = wire::PathFault::large_packets;
        if (self->found_.empty() || offered->outstanding_bytes() == 0) return self->fail(failure);
        self->finder_->note(failure);
        offered->close();
        self->drop_greeting(*offered);
        self->offer_next();
    });
}

void Link::drop_greeting(Lane &lane) {
    std::erase(greeting_due_, &lane);
    std::erase_if(greeting_, [&](const auto &each) { return each.get() == &lane; });
}

void Link::dialled(const std::shared_ptr<Lane> &lane) {
    greeting_.push_back(lane);
    greeting_due_.push_back(lane.get());
    lane->give_up_after(2 * dead_after_);
    lane->use_workers(Workers::of(io_), choice_);
    lane->start();
    lane->kick();  // sends the hello
}

void Link::adopt(const std::shared_ptr<Lane> &lane, const std::optional<tls::LinkSecret> &secret, const Route &route) {
    if (lanes_.size() >= wire::kMaxLanes) return lane->close();
    if (!up_) {
        for (const auto &own : std::exchange(greeting_, {}))
            own->close();
        greeting_due_.clear();
        found_.clear();
    }
    lane->set_handler(*this);
    lane->give_up_after(2 * dead_after_);
    lane->use_workers(Workers::of(io_), choice_);
    if (up_) lane->leave_to_event_loop();
    lanes_.push_back(lane);
    greeting_due_.push_back(lane.get());
    if (!up_) {
        secret_ = secret;
        dials_ = false;
        route_.way = route.way;
        route_.records = route.records;
        if (how_.search.both && !lane->local()) route_.address = route.address;
        came_up(*lane);
        owner_.on_link_up(*this);
    }
    lane->kick();
    lane->resume();
}

void Link::on_accept(Lane &lane) {
    const auto accepted = std::ranges::find_if(greeting_, [&](const auto &l) { return l.get() == &lane; });
    if (accepted == greeting_.end()) return;
    if (up_) lane.leave_to_event_loop();
    lanes_.push_back(*accepted);
    greeting_.erase(accepted);
    if (!up_) {
        dials_ = true;
        came_up(lane);
        for (PathFinder::Found &other : std::exchange(found_, {}))
            found(std::move(other));
        // The other ways make all their lanes by themselves.
        const bool dials_more = route_.way == wire::Way::direct && !wire::is_trial(attempt());
        lanes_dialled_ = 1;
        lanes_for_path_ = dials_more ? lanes_for(lanes_asked_, round_trip_) : 1;
        add_lanes_for_path();
        owner_.on_link_up(*this);
    }
    kick();
}

void Link::came_up(const Lane &lane) {
    up_ = true;
    up_since_ = monotonic_now();
    fault_ = wire::PathFault::none;
    proof_timer_.cancel();
    timer_.cancel();
    local_retry_.cancel();
    tries_locally_ = lane.local();
    if (finder_) finder_->settle(route_.way);
    round_trip_ = lane.round_trip();
    compressor_.begin(options_.compression, round_trip_, lane.inside_machine());
}

void Link::on_lane_down(Lane &lane, const std::string &why) {
    const std::string failure = "the connection with " + to_string(route_.address) + " failed: " + why;
    const auto greeting = std::ranges::find_if(greeting_, [&](const auto &l) { return l.get() == &lane; });
    if (greeting == greeting_.end() && lane.was_silent()) {
        // The other end closes a connection on which the answer to its proof has not arrived.
        const bool is_proof = how_.search.proves && !dials_ && monotonic_now() - up_since_ < 2 * proof_limit(lane);
        fault_ = is_proof ? wire::PathFault::large_packets : wire::PathFault::silent;
    }
    if (greeting == greeting_.end() || !(up_ || lane.local() || how_.search.both)) return fail(failure);
    const bool was_local = lane.local();
    drop_greeting(lane);
    if (up_) return;
    tries_locally_ = false;
    if (was_local) return dial_lane();
    finder_->note(failure);
    offer_next();
}

}  // namespace pccl::peer
