// Paths between peers behind routers: simultaneous opens, relays, and trials of a direct path for relayed pairs.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {
namespace {

constexpr std::size_t kMaxRelays = 64;
/// Without a relay, two hosts behind routers have tried everything after this time.
constexpr std::uint32_t kHiddenLimitMs = 3500;
constexpr std::uint32_t kLongestRoundTripUs = 2'000'000;

}  // namespace

/// Both are behind routers, and a relay cannot help.
bool Master::lacks_relay(const Peer &a, const Peer &b) const {
    return relays_.empty() && a.location.hidden() && b.location.hidden() && a.location.reach.host != b.location.reach.host;
}

void Master::order_link(const LinkBook::Attempt &attempt) {
    const Secret token = random_();
    const Peer &a = peers_.at(attempt.first), &b = peers_.at(attempt.second);
    // After a break the attempt has its whole time, in which a relay can come back.
    const bool is_brief = lacks_relay(a, b) && links_.find(a.id, b.id)->breaks == 0;
    for (const auto &[from, to] : {std::pair(&a, &b), std::pair(&b, &a)}) {
        wire::OpenLink order{to->id, attempt.number, from->id == attempt.dialler, {}, std::max(a.lanes, b.lanes), token};
        describe_path(from->location, to->location, order);
        if (is_brief) order.search.limit_ms = kHiddenLimitMs;
        send(*from, std::move(order));
    }
}

/// Each end waits for as long as the message to the other one takes longer. A SYN that arrives before the other router has sent
/// one can be answered with a reset.
void Master::on(Peer &peer, const wire::PunchOffer &offer) {
    LinkBook::Search *const search = links_.search(peer.id, offer.other, offer.attempt);
    if (!search || search->punched) return;
    if (!search->offer || search->offer->other != peer.id) {
        search->offer = offer;
        return;
    }
    search->punched = true;
    const auto trip = [](const wire::PunchOffer &of) { return std::min(of.round_trip_us, kLongestRoundTripUs); };
    const auto order = [&](const wire::PunchOffer &own, const wire::PunchOffer &theirs) {
        const std::uint32_t delay_us = (std::max(trip(own), trip(theirs)) - trip(own)) / 2;
        send(peers_.at(theirs.other), wire::Punch{own.other, own.attempt, peers_.at(own.other).location.seen, theirs.ports,
                                                  delay_us, trip(own) + trip(theirs)});
    };
    order(offer, *search->offer);
    order(*search->offer, offer);
}

// -------------------------------------------------------------------------------------------------------------------- relays --

void Master::on_relay(ConnId conn, const wire::OfferRelay &offer) {
    if (!compatible(conn, wire::Hello{offer.magic, offer.version, {}, {}})) return;
    if (relays_.size() >= kMaxRelays)
        return refuse(conn, pcclMasterConnectionFailed, "the run has " + std::to_string(kMaxRelays) + " relays already");
    SocketAddress address = offer.advertised;
    if (const IpAddress seen = new_connections_.at(conn).from.ip; address.ip.unspecified() && !seen.loopback()) address.ip = seen;
    new_connections_.erase(conn);
    relays_[conn] = {address, now_};
    const auto interval_ms = static_cast<std::uint32_t>(options_.heartbeat_interval.count() / 1000);
    effects_->push_back(SendToPeer{conn, wire::RelayAccepted{interval_ms}});
    log(LogLevel::info, relay_name(conn) + " is ready", conn == kOwnRelay ? Event::none : Event::remark);
    if (recovery_) return;
    for (const auto &[pair, link] : links_.all()) {
        if (link.state == LinkBook::State::dialing && link.search.needs_relay) order_relay(pair);
    }
    for (const auto &attempt : links_.retry_down(now_, {}))
        open_link(attempt);
}

std::string Master::relay_name(ConnId conn) const {
    return conn == kOwnRelay ? "the master's relay" : "the relay at " + pccl::to_string(relays_.at(conn).address);
}

/// Its links break by themselves, if it is really gone.
void Master::lose_relay(ConnId conn, const std::string &why) {
    log(LogLevel::warn, relay_name(conn) + " was lost: " + why, Event::remark);
    relays_.erase(conn);
}

void Master::watch_relays() {
    for (const auto &[conn, relay] : std::map(relays_)) {
        if (conn == kOwnRelay) continue;
        if (now_ - relay.last_heard < options_.heartbeat_timeout) {
            effects_->push_back(SendToPeer{conn, wire::Heartbeat{}});
            continue;
        }
        effects_->push_back(CloseConnection{conn, "it is silent"});
        lose_relay(conn, "silent for " + pccl::to_string(now_ - relay.last_heard));
    }
}

void Master::on(Peer &peer, const wire::NeedRelay &need) {
    LinkBook::Search *const search = links_.search(peer.id, need.other, need.attempt);
    if (!search || wire::is_trial(need.attempt) || search->relay != 0) return;
    search->needs_relay = true;
    if (!relays_.empty()) order_relay(std::minmax(peer.id, need.other));
}

/// Takes the relay with the fewest links. A pair that has failed takes the next one, because it may not reach that relay.
void Master::order_relay(const LinkBook::Pair &pair) {
    std::map<std::uint64_t, std::size_t> load;
    for (const auto &[ends, link] : links_.all())
        ++load[link.search.relay];
    const LinkBook::Link &link = *links_.find(pair.first, pair.second);
    LinkBook::Search &search = *links_.search(pair.first, pair.second, link.attempt);
    auto relay = std::ranges::min_element(relays_, {}, [&](const auto &entry) { return load[entry.first.value]; });
    if (link.tries > 1 && ++relay == relays_.end()) relay = relays_.begin();
    search.needs_relay = false;
    search.relay = relay->first.value;
    const PeerId other = link.dialler == pair.first ? pair.second : pair.first;
    const wire::Permit permit{next_permit_++, link.dialler, other, random_(), random_()};
    effects_->push_back(SendToPeer{relay->first, permit});
    const SocketAddress &address = relay->second.address;
    send(peers_.at(permit.first), wire::UseRelay{permit.second, link.attempt, address, permit.number, permit.first_key});
    send(peers_.at(permit.second), wire::UseRelay{permit.first, link.attempt, address, permit.number, permit.second_key});
}

// -------------------------------------------------------------------------------------------------------------------- trials --

void Master::begin_trials() {
    for (const auto &trial : links_.begin_trials(now_))
        order_link(trial);
}

void Master::on_trial(const Peer &peer, const wire::LinkReport &report) {
    if (!report.up || !links_.end_trial(peer.id, report.other, report.attempt)) return;
    log(LogLevel::info, to_string(peer.id) + " and " + to_string(report.other) + " have found a direct path");
    renew_link(peer.id, report.other);
}

/// Makes a link that is up again. Between members, that waits for a moment without operations.
void Master::renew_link(PeerId a, PeerId b) {
    if (!links_.is_up(a, b)) return;
    if (!member(a) || !member(b)) {
        open_link(links_.open(a, b, a));
        return newcomers_changed();
    }
    groups_.at(peers_.at(a).group).change.links.insert(std::minmax(a, b));
    look_for_changes(now_);
}

}  // namespace pccl::protocol
