// See link_maker.h.
#include "protocol/link_maker.h"

#include <algorithm>

#include "base/assert.h"

namespace pccl::protocol {
namespace {

/// A peer has at most this many links. Each is a connection at both ends.
constexpr std::size_t kMostLinks = 1024;
/// A peer that fits into no ring is given up after this many links.
constexpr std::size_t kMostTried = 64;
constexpr Duration kIdleLook = std::chrono::seconds(5);
/// Two hosts behind routers have tried everything after this time, unless they wait for a relay.
constexpr std::uint32_t kHiddenLimitMs = 3500;
constexpr std::uint32_t kLongestRoundTripUs = 2'000'000;

bool is_unrelayed_tcp(const LinkBook::Link &link) { return link.way == wire::Way::direct || link.way == wire::Way::punched; }

}  // namespace

LinkMaker::LinkMaker(const MasterOptions &options, Outbox &outbox, const RelayPool &relays, std::function<Secret()> random,
                     std::uint64_t first_permit)
    : options_(options), outbox_(outbox), relays_(relays), random_(std::move(random)), next_permit_(first_permit),
      book_(options.links.mesh) {}

std::vector<PeerId> LinkMaker::add(PeerId id, const LinkEnd &end) {
    ends_.emplace(id, end);
    return plans_.try_emplace(end.group, options_.links).first->second.add(id, end.location.host());
}

void LinkMaker::remove(Time now, PeerId id) {
    for (const PeerId other : book_.remove(id)) {
        queue_.end(id, other, now);
        outbox_.send(other, wire::CloseLink{id});
    }
    const auto plan = plans_.find(ends_.at(id).group);
    std::ranges::copy(plan->second.remove(id), std::back_inserter(replacements_));
    if (plan->second.size() == 0) plans_.erase(plan);
    ends_.erase(id);
}

/// A member that did not come back to a restarted master gets no link, because it is removed next.
void LinkMaker::replace_removed(Time now) {
    for (const auto &[a, b] : std::exchange(replacements_, {})) {
        if (outbox_.is_reachable(a) && outbox_.is_reachable(b) && book_.find(a, b) == nullptr) open(now, a, b, b);
    }
}

std::string LinkMaker::failed_paths(PeerId id) const {
    std::string down;
    bool has_tried_relay = false;
    for (const auto &[other, link] : book_.of(id)) {
        if (!ends_.at(other).is_member || link->state != LinkBook::State::down) continue;
        has_tried_relay = has_tried_relay || std::ranges::any_of(link->paths.failed_relays(),
                                                                 [](std::uint64_t relay) { return relay != kOwnRelay.value; });
        if (down.size() < wire::kMaxText / 2) down += (down.empty() ? "" : ", ") + to_string(other) + " (" + link->why + ")";
    }
    return "; no link to " + down +
           (has_tried_relay ? "; give each relay an address that all peers can reach with pccl-relay --advertise, or start the "
                              "master with --relay"
                            : "; check its firewall, or advertise an address that the others can reach");
}

void LinkMaker::want(Time now, PeerId from, PeerId to) {
    if (book_.find(from, to) == nullptr) open(now, from, to, from);
    book_.want(from, to, now);
}

bool LinkMaker::link_more(Time now, const std::vector<PeerId> &ids) {
    bool has_opened = false;
    for (const PeerId id : ids) {
        const std::size_t most = std::min(kMostTried, book_.of(id).size() + options_.links.near);
        for (const PeerId other : plan_of(ends_.at(id).group).by_distance(id)) {
            if (book_.of(id).size() >= most) break;
            if (book_.find(id, other) != nullptr) continue;
            open(now, id, other, id);
            has_opened = true;
        }
    }
    return has_opened;
}

bool LinkMaker::reopen_all(Time now, const std::vector<PeerId> &ids, Time freeze_began, std::set<Pair> &retried) {
    const auto attempts = book_.reopen_all(ids, freeze_began, retried);
    for (const auto &attempt : attempts)
        start(now, attempt);
    return !attempts.empty();
}

void LinkMaker::retry_down(Time now, Duration long_enough) {
    for (const auto &attempt : book_.retry_down(now, long_enough))
        start(now, attempt);
}

void LinkMaker::use_new_relay(Time now) {
    for (const auto &[pair, link] : book_.all()) {
        if (link.state == LinkBook::State::dialing && link.search.needs_relay) order_relay(pair);
    }
    retry_down(now, {});
}

void LinkMaker::begin_trials(Time now) {
    for (const auto &trial : book_.begin_trials(now))
        order_link(trial);
}

void LinkMaker::advance(Time now) {
    queue_.expire(now);
    begin_attempts(now);
}

std::vector<LinkMaker::Pair> LinkMaker::prove_links(Time now, PeerId a, PeerId b) {
    ends_.at(a).proves_links = true;
    ends_.at(b).proves_links = true;
    std::vector<Pair> of_members;
    for (const auto &[end, partner] : {std::pair(a, b), std::pair(b, a)}) {
        for (const PeerId other : book_.linked_to(end)) {
            if (other == partner || !is_unrelayed_tcp(*book_.find(end, other))) continue;
            if (ends_.at(end).is_member && ends_.at(other).is_member)
                of_members.emplace_back(std::minmax(end, other));
            else
                open(now, end, other, end);
        }
    }
    return of_members;
}

bool LinkMaker::close_idle(Time now, const std::map<GroupId, const RingLayout *> &quiet) {
    if (now < next_look_at_idle_) return false;
    next_look_at_idle_ = now + kIdleLook;
    std::set<Pair> used;
    for (const auto &[group, layout] : quiet)
        used.merge(links_in_use(*layout));
    const auto is_idle = [&](const Pair &pair, const LinkBook::Link &link) {
        const LinkEnd &a = ends_.at(pair.first);
        if (!a.is_member || !ends_.at(pair.second).is_member) return false;
        if (!quiet.contains(a.group) || quiet.at(a.group)->full_mesh || used.contains(pair)) return false;
        const bool is_wanted = link.wanted != Time{} && now - link.wanted < options_.idle_link;
        return link.state == LinkBook::State::up && !is_wanted && !plan_of(a.group).contains(pair.first, pair.second);
    };
    const std::vector<Pair> closed = book_.close(is_idle);
    for (const auto &[a, b] : closed) {
        outbox_.send(a, wire::CloseLink{b, false});
        outbox_.send(b, wire::CloseLink{a, false});
    }
    return !closed.empty();
}

LinkMaker::Outcome LinkMaker::on_report(Time now, PeerId from, wire::LinkReport report) {
    const PeerId other = report.other;
    const bool drops_large = report.fault == wire::PathFault::large_packets;
    const bool needs_relay = !report.up && !drops_large && book_.search(from, other, report.attempt) && lacks_relay(from, other);
    if (needs_relay)
        report.why += ". Both machines are behind NAT. Start the master with --relay, or forward a port to one of them";
    const auto change = book_.report(now, from, report, needs_relay, relays_.numbers());
    Outcome outcome{change.kind};
    if (change.kind == LinkBook::Change::Kind::stale) return outcome;
    const LinkBook::Link &link = *book_.find(from, other);
    if (change.retry || link.state != LinkBook::State::dialing) queue_.end(from, other, now);
    begin_attempts(now);
    if (change.kind == LinkBook::Change::Kind::up) return outcome;

    const std::string names = to_string(from) + " and " + to_string(other);
    outcome.broke = change.was_up;
    outcome.why = "the link between " + names + (change.was_up ? " broke: " : " could not be made: ") + report.why;
    outbox_.log(change.was_up ? LogLevel::warn : LogLevel::info, outcome.why);
    if (drops_large) {
        outbox_.log(
            LogLevel::warn,
            "a path between " + names +
                " drops large packets without a notice, so their link takes small segments or a relay. Lower the MTU of their "
                "interfaces, or run `sysctl -w net.ipv4.tcp_mtu_probing=1` on both",
            Event::remark);
        if (!ends_.at(from).proves_links && !ends_.at(other).proves_links) outcome.to_renew = prove_links(now, from, other);
    }
    if (change.retry) {
        start(now, *change.retry);
        return outcome;
    }
    outbox_.log(LogLevel::warn, names + " cannot reach each other: they will not be neighbours");
    if (link.wanted != Time{}) {
        outbox_.send(from, wire::NoLink{other, link.why});
        outbox_.send(other, wire::NoLink{from, link.why});
    }
    return outcome;
}

bool LinkMaker::on_trial_report(PeerId from, const wire::LinkReport &report) {
    if (!report.up || !book_.end_trial(from, report.other, report.attempt)) return false;
    outbox_.log(LogLevel::info, to_string(from) + " and " + to_string(report.other) + " have found a direct path");
    return true;
}

bool LinkMaker::fell_silent(PeerId from, const wire::LinkReport &report) const {
    const LinkBook::Link *link = book_.find(from, report.other);
    return report.fault == wire::PathFault::silent && link != nullptr && is_unrelayed_tcp(*link);
}

bool LinkMaker::on_rate(PeerId from, const wire::LinkRate &rate) {
    return has_spare_lan(ends_.at(from).location, ends_.at(rate.to).location) &&
           book_.learn_rate(from, rate.to, rate.kbit_per_s / 1000.0);
}

void LinkMaker::on_request(Time now, PeerId from, const wire::RequestLink &request) {
    const PeerId other = request.other;
    const auto refuse = [&](const std::string &why) { outbox_.send(from, wire::NoLink{other, why}); };
    if (other == from || !contains(other) || !ends_.at(other).is_member || ends_.at(other).group != ends_.at(from).group)
        return refuse("it is not a member of the group");
    const LinkBook::Link *link = book_.find(from, other);
    if (link != nullptr && link->state == LinkBook::State::down) return refuse(link->why);
    if (link == nullptr && std::max(book_.of(from).size(), book_.of(other).size()) >= kMostLinks)
        return refuse("one of the two has " + std::to_string(kMostLinks) + " links");
    want(now, from, other);
}

/// Each end waits for as long as the message to the other one takes longer. A SYN that arrives before the other router has sent
/// one can be answered with a reset.
void LinkMaker::on_punch_offer(PeerId from, const wire::PunchOffer &offer) {
    LinkBook::Search *const search = book_.search(from, offer.other, offer.attempt);
    if (search == nullptr || search->punched) return;
    if (!search->offer || search->offer->other != from) {
        search->offer = offer;
        return;
    }
    search->punched = true;
    const auto trip = [](const wire::PunchOffer &of) { return std::min(of.round_trip_us, kLongestRoundTripUs); };
    const auto order = [&](const wire::PunchOffer &own, const wire::PunchOffer &theirs) {
        const std::uint32_t delay_us = (std::max(trip(own), trip(theirs)) - trip(own)) / 2;
        outbox_.send(theirs.other, wire::Punch{own.other, own.attempt, ends_.at(own.other).location.seen, theirs.ports, delay_us,
                                               trip(own) + trip(theirs)});
    };
    order(offer, *search->offer);
    order(*search->offer, offer);
}

void LinkMaker::on_need_relay(PeerId from, const wire::NeedRelay &need) {
    LinkBook::Search *const search = book_.search(from, need.other, need.attempt);
    if (search == nullptr || wire::is_trial(need.attempt) || search->relay != 0) return;
    search->needs_relay = true;
    if (!relays_.empty()) order_relay(std::minmax(from, need.other));
}

void LinkMaker::restore_bandwidth(const PathRecord &path) {
    if (path.first >= path.second || !contains(path.first) || !contains(path.second)) return;
    book_.restore_bandwidth(path.first, path.second, path.mbit_forth, path.mbit_back);
}

std::string LinkMaker::resume(Time now, GroupId group, const RingLayout &layout, ViewNumber epoch,
                              const RecoveryReports &reports) {
    const LinkPlan &plan = plan_of(group);
    const auto in_use = links_in_use(layout);
    std::map<std::pair<PeerId, PeerId>, wire::KnownLink> links;  // as the first of the two reports it
    std::set<LinkBook::Pair> pairs;
    const auto add_pair = [&](PeerId a, PeerId b) {
        if (a != b && reports.contains(a) && reports.contains(b)) pairs.insert(std::minmax(a, b));
    };
    for (const auto &[from, report] : reports) {
        for (const PeerId other : plan.planned_with(from))
            add_pair(from, other);
        for (const auto &link : report.links) {
            links.try_emplace({from, link.other}, link);
            add_pair(from, link.other);
        }
    }
    for (const auto &[a, b] : in_use)
        add_pair(a, b);
    const auto link_of = [&](PeerId from, PeerId to) {
        const auto found = links.find({from, to});
        return found == links.end() ? wire::KnownLink{} : found->second;
    };
    std::string broken;
    for (const auto &[a, b] : pairs) {
        const wire::KnownLink forth = link_of(a, b);
        const wire::KnownLink back = link_of(b, a);
        const auto has_broken = [](const wire::KnownLink &link) { return !link.up && link.round_trip_us > 0; };
        const bool used = layout.full_mesh || in_use.contains({a, b});
        book_.restore(a, b, forth, back);
        const bool up = book_.is_up(a, b);
        if (!up) open(now, a, b, a);
        // A link that is up in an attempt of this epoch can have broken in this epoch before, and frames were lost then.
        const bool whole = up && forth.epoch != epoch && back.epoch != epoch;
        if ((used && !whole) || has_broken(forth) || has_broken(back))
            broken = "the link between " + to_string(a) + " and " + to_string(b) + " broke while the master was away";
    }
    return broken;
}

void LinkMaker::check_invariants() const {
    book_.check_invariants();
    std::size_t planned = 0;
    for (const auto &[group, plan] : plans_) {
        plan.check_invariants();
        planned += plan.size();
    }
    PCCL_ASSERT(planned == ends_.size());
    for (const auto &[ids, link] : book_.all())
        PCCL_ASSERT(contains(ids.first) && contains(ids.second));
}

void LinkMaker::start(Time now, const LinkBook::Attempt &attempt) {
    queue_.add(attempt);
    begin_attempts(now);
}

/// Orders the attempts that may be in flight now.
void LinkMaker::begin_attempts(Time now) {
    while (const auto attempt = queue_.next(now)) {
        const LinkBook::Link *link = book_.find(attempt->first, attempt->second);
        // While the attempt waited, one of its ends can have left, or the pair can have got a newer attempt.
        if (link != nullptr && link->attempt == attempt->number)
            order_link(*attempt);
        else
            queue_.end(attempt->first, attempt->second, now);
    }
}

void LinkMaker::order_link(const LinkBook::Attempt &attempt) {
    const Secret token = random_();
    const PeerId a = attempt.first;
    const PeerId b = attempt.second;
    const LinkBook::Link &link = *book_.find(a, b);
    const PathMemory::Relays relays = relays_.numbers();
    const bool is_trial = wire::is_trial(attempt.number);
    bool has_relay = link.paths.needs_relay() && !relays.empty() && book_.search(a, b, attempt.number) && !is_trial;
    // After a break the attempt has its whole time, in which a relay can come back.
    const bool is_brief = has_relay ? link.paths.untried(relays) > 1 : lacks_relay(a, b) && link.breaks == 0;
    for (const auto &[from, to] : {std::pair(a, b), std::pair(b, a)}) {
        const LinkEnd &own = ends_.at(from);
        const LinkEnd &other = ends_.at(to);
        wire::OpenLink order{to, attempt.number, from == attempt.dialler, {}, std::max(own.lanes, other.lanes), token};
        describe_path(own.location, other.location, order, link.paths.prefers_spare_lan());
        link.paths.describe(order.search, relays, is_trial);
        if (own.proves_links || other.proves_links) order.search.proves = order.search.both;
        has_relay = has_relay && order.search.both;
        if (is_brief) order.search.limit_ms = kHiddenLimitMs;
        outbox_.send(from, std::move(order));
    }
    if (has_relay) order_relay(std::minmax(a, b));
}

void LinkMaker::order_relay(const Pair &pair) {
    const ConnId relay = relays_.choose(book_, pair);
    const LinkBook::Link &link = *book_.find(pair.first, pair.second);
    LinkBook::Search &search = *book_.search(pair.first, pair.second, link.attempt);
    search.needs_relay = false;
    search.relay = relay.value;
    const PeerId other = link.dialler == pair.first ? pair.second : pair.first;
    const wire::Permit permit{next_permit_++, link.dialler, other, random_(), random_()};
    outbox_.send(relay, permit);
    const auto order = [&](PeerId from, PeerId to, const Secret &key) {
        wire::UseRelay use{to, link.attempt, {}, permit.number, key};
        relays_.describe(relay, ends_.at(from).location, use);
        outbox_.send(from, std::move(use));
    };
    order(permit.first, permit.second, permit.first_key);
    order(permit.second, permit.first, permit.second_key);
}

/// Returns whether both peers are behind routers, and no relay can help them.
bool LinkMaker::lacks_relay(PeerId a, PeerId b) const {
    const Location &first = ends_.at(a).location;
    const Location &second = ends_.at(b).location;
    return relays_.empty() && first.hidden() && second.hidden() && first.reach.host != second.reach.host;
}

}  // namespace pccl::protocol
