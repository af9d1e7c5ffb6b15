// Paths between peers behind routers: simultaneous opens, relays, and trials of a direct path for relayed pairs.
#include <algorithm>
#include <tuple>

#include "protocol/master.h"

namespace pccl::protocol {
namespace {

constexpr std::size_t kMaxRelays = 64;
/// Two hosts behind routers have tried everything after this time, unless they wait for a relay.
constexpr std::uint32_t kHiddenLimitMs = 3500;
/// After this many relays have failed, a pair takes the master's own, which every peer reaches.
constexpr std::size_t kBeforeOwnRelay = 2;
constexpr std::uint32_t kLongestRoundTripUs = 2'000'000;

bool is_unrelayed_tcp(const LinkBook::Link &link) { return link.way == wire::Way::direct || link.way == wire::Way::punched; }

}  // namespace

/// Both are behind routers, and a relay cannot help.
bool Master::lacks_relay(const Peer &a, const Peer &b) const {
    return relays_.empty() && a.location.hidden() && b.location.hidden() && a.location.reach.host != b.location.reach.host;
}

void Master::order_link(const LinkBook::Attempt &attempt) {
    const Secret token = random_();
    const Peer &a = peers_.at(attempt.first), &b = peers_.at(attempt.second);
    const LinkBook::Link &link = *links_.find(a.id, b.id);
    const PathMemory::Relays relays = relay_numbers();
    const bool is_trial = wire::is_trial(attempt.number);
    bool has_relay = link.paths.needs_relay() && !relays.empty() && links_.search(a.id, b.id, attempt.number) && !is_trial;
    // After a break the attempt has its whole time, in which a relay can come back.
    const bool is_brief = has_relay ? link.paths.untried(relays) > 1 : lacks_relay(a, b) && link.breaks == 0;
    for (const auto &[from, to] : {std::pair(&a, &b), std::pair(&b, &a)}) {
        wire::OpenLink order{to->id, attempt.number, from->id == attempt.dialler, {}, std::max(a.lanes, b.lanes), token};
        describe_path(from->location, to->location, order, link.paths.prefers_spare_lan());
        link.paths.describe(order.search, relays, is_trial);
        if (a.proves_links || b.proves_links) order.search.proves = order.search.both;
        has_relay = has_relay && order.search.both;
        if (is_brief) order.search.limit_ms = kHiddenLimitMs;
        outbox_.send(from->id, std::move(order));
    }
    if (has_relay) order_relay(std::minmax(a.id, b.id));
}

void Master::note_silence(const Peer &peer, const wire::LinkReport &report) {
    const LinkBook::Link *link = links_.find(peer.id, report.other);
    if (report.fault != wire::PathFault::silent || !peer.member || !link || !is_unrelayed_tcp(*link)) return;
    if (auto &freeze = groups_.at(peer.group).freeze) freeze->silent.insert(std::minmax(peer.id, report.other));
}

/// Their link fell silent or drops large packets, and the cause can be a tunnel at one of them. Each of its other links would
/// cost a further timeout, so the links of both are made again with a proof.
void Master::prove_links(Peer &a, Peer &b) {
    a.proves_links = b.proves_links = true;
    for (const auto &[end, partner] : {std::pair(&a, &b), std::pair(&b, &a)}) {
        for (const PeerId other : links_.linked_to(end->id)) {
            if (other == partner->id || !is_unrelayed_tcp(*links_.find(end->id, other))) continue;
            if (end->member && member(other))
                renew_link(end->id, other);
            else
                open_link(links_.open(end->id, other, end->id));
        }
    }
}

/// A slow link between hosts that share a second LAN tries that one, and keeps the faster of the two.
void Master::choose_network(const Peer &peer, const wire::LinkRate &rate) {
    if (has_spare_lan(peer.location, peers_.at(rate.to).location) &&
        links_.learn_rate(peer.id, rate.to, rate.kbit_per_s / 1000.0))
        renew_link(peer.id, rate.to);
}

/// The end of the reason why no ring includes a peer: each path of its links with its result, and what to do.
std::string Master::failed_paths(PeerId id) const {
    std::string down;
    bool has_tried_relay = false;
    for (const auto &[other, link] : links_.of(id)) {
        if (!peers_.at(other).member || link->state != LinkBook::State::down) continue;
        has_tried_relay = has_tried_relay || std::ranges::any_of(link->paths.failed_relays(),
                                                                 [](std::uint64_t relay) { return relay != kOwnRelay.value; });
        if (down.size() < wire::kMaxText / 2) down += (down.empty() ? "" : ", ") + to_string(other) + " (" + link->why + ")";
    }
    return "; no link to " + down +
           (has_tried_relay ? "; give each relay an address that all peers can reach with pccl-relay --advertise, or start the "
                              "master with --relay"
                            : "; check its firewall, or advertise an address that the others can reach");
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
        outbox_.send(theirs.other, wire::Punch{own.other, own.attempt, peers_.at(own.other).location.seen, theirs.ports, delay_us,
                                               trip(own) + trip(theirs)});
    };
    order(offer, *search->offer);
    order(*search->offer, offer);
}

// -------------------------------------------------------------------------------------------------------------------- relays --

void Master::on_relay(ConnId conn, const wire::OfferRelay &offer) {
    if (new_connections_.refuse_if_incompatible(now_, conn, offer.magic, offer.version)) return;
    if (relays_.size() >= kMaxRelays)
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed,
                                       "the run has " + std::to_string(kMaxRelays) + " relays already");
    SocketAddress address = offer.advertised;
    const IpAddress seen = new_connections_.origin_of(conn);
    if (address.ip.unspecified() && !seen.loopback()) address.ip = seen;
    new_connections_.remove(conn);
    relays_[conn] = {address, now_, offer, seen};
    const auto interval_ms = static_cast<std::uint32_t>(options_.heartbeat_interval.count() / 1000);
    outbox_.send(conn, wire::RelayAccepted{interval_ms});
    outbox_.log(LogLevel::info, relay_name(conn) + " is ready", conn == kOwnRelay ? Event::none : Event::remark);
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

/// It can have lost only the master, so its links stay for as long as their ends hear each other.
void Master::lose_relay(ConnId conn, const std::string &why) {
    outbox_.log(LogLevel::warn, relay_name(conn) + " was lost: " + why, Event::remark);
    relays_.erase(conn);
}

void Master::watch_relays() {
    for (const auto &[conn, relay] : std::map(relays_)) {
        if (conn == kOwnRelay) continue;
        if (now_ - relay.last_heard < options_.heartbeat_timeout) {
            outbox_.send(conn, wire::Heartbeat{});
            continue;
        }
        outbox_.close(conn, "it is silent");
        lose_relay(conn, "silent for " + pccl::to_string(now_ - relay.last_heard));
    }
}

void Master::on(Peer &peer, const wire::NeedRelay &need) {
    LinkBook::Search *const search = links_.search(peer.id, need.other, need.attempt);
    if (!search || wire::is_trial(need.attempt) || search->relay != 0) return;
    search->needs_relay = true;
    if (!relays_.empty()) order_relay(std::minmax(peer.id, need.other));
}

PathMemory::Relays Master::relay_numbers() const {
    PathMemory::Relays numbers;
    for (const auto &[conn, relay] : relays_)
        numbers.push_back(conn.value);
    return numbers;
}

/// Takes a relay that has not failed for this pair, then one that has not failed for either peer, then that with the fewest
/// links.
ConnId Master::choose_relay(const LinkBook::Pair &pair) const {
    std::map<std::uint64_t, std::size_t> load, doubts;
    for (const auto &[ends, link] : links_.all())
        ++load[link.search.relay];
    for (const PeerId id : {pair.first, pair.second}) {
        std::set<std::uint64_t> doubted;
        for (const auto &[other, link] : links_.of(id))
            doubted.insert(link->paths.failed_relays().begin(), link->paths.failed_relays().end());
        for (const auto &[other, link] : links_.of(id)) {
            if (link->relayed()) doubted.erase(link->search.relay);
        }
        for (const std::uint64_t relay : doubted)
            ++doubts[relay];
    }
    const PathMemory::Relays &failed = links_.find(pair.first, pair.second)->paths.failed_relays();
    const auto rank = [&](const auto &entry) {
        const std::uint64_t relay = entry.first.value;
        const auto found = std::ranges::find(failed, relay);
        return std::tuple(found == failed.end() ? 0 : 1 + (found - failed.begin()),
                          failed.size() >= kBeforeOwnRelay && entry.first != kOwnRelay, doubts[relay], load[relay]);
    };
    return std::ranges::min_element(relays_, {}, rank)->first;
}

void Master::order_relay(const LinkBook::Pair &pair) {
    const ConnId conn = choose_relay(pair);
    const LinkBook::Link &link = *links_.find(pair.first, pair.second);
    LinkBook::Search &search = *links_.search(pair.first, pair.second, link.attempt);
    search.needs_relay = false;
    search.relay = conn.value;
    const PeerId other = link.dialler == pair.first ? pair.second : pair.first;
    const wire::Permit permit{next_permit_++, link.dialler, other, random_(), random_()};
    outbox_.send(conn, permit);
    const auto order = [&](PeerId from, PeerId to, const Secret &key) {
        wire::UseRelay use{to, link.attempt, {}, permit.number, key};
        describe_relay(peers_.at(from).location, relays_.at(conn).offer, relays_.at(conn).seen, use);
        outbox_.send(from, std::move(use));
    };
    order(permit.first, permit.second, permit.first_key);
    order(permit.second, permit.first, permit.second_key);
}

// -------------------------------------------------------------------------------------------------------------------- trials --

void Master::begin_trials() {
    for (const auto &trial : links_.begin_trials(now_))
        order_link(trial);
}

void Master::on_trial(const Peer &peer, const wire::LinkReport &report) {
    if (!report.up || !links_.end_trial(peer.id, report.other, report.attempt)) return;
    outbox_.log(LogLevel::info, to_string(peer.id) + " and " + to_string(report.other) + " have found a direct path");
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
