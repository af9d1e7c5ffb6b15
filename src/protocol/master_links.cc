// Links between peers (link_book.h), and which newcomers could be admitted with them.
#include "protocol/master.h"

#include <algorithm>

#include "protocol/done_tree.h"
#include "protocol/ring_candidates.h"
#include "protocol/sites.h"

namespace pccl::protocol {
namespace {

/// Members with a shorter round trip are near each other, as in collective/algorithm.cc.
constexpr std::uint32_t kNearUs = 1000;
constexpr std::size_t kSmallRun = 32;  ///< peers
/// Links of one peer. Each is a connection at both ends.
constexpr std::size_t kMostLinks = 1024;
/// Links of a peer that fits into no ring, before it is given up.
constexpr std::size_t kMostTried = 64;
constexpr Duration kIdleLook = std::chrono::seconds(5);

/// The time between two looks at the newcomers of a large run. A look at n peers takes about n times 10 us.
Duration ready_interval(std::size_t peers) { return std::chrono::milliseconds(50) * std::max<std::size_t>(1, peers / 250); }

}  // namespace

void Master::open_link(const LinkBook::Attempt &attempt) {
    link_queue_.add(attempt);
    begin_attempts();
}

/// Requests the links that may be made now.
void Master::begin_attempts() {
    while (const auto attempt = link_queue_.next(now_)) {
        const LinkBook::Link *link = links_.find(attempt->first, attempt->second);
        if (!link ||
            link->attempt != attempt->number) {  // it waited, and one of the two has left or the pair has a newer attempt
            link_queue_.end(attempt->first, attempt->second, now_);
            continue;
        }
        order_link(*attempt);
    }
}

/// Makes those links that do not exist. A member that did not come back to a restarted master gets none, because it is removed
/// next.
void Master::open_missing(const std::vector<LinkPlan::Pair> &pairs) {
    for (const auto &[a, b] : pairs) {
        if (outbox_.is_reachable(a) && outbox_.is_reachable(b) && !links_.find(a, b)) open_link(links_.open(a, b, b));
    }
}

/// Links peers of a large group that fit into no ring with the next ones in the order of joining. False: they have been linked
/// with all, or with as many as may be.
bool Master::link_more(const std::vector<PeerId> &ids) {
    bool any = false;
    for (const PeerId id : ids) {
        const std::size_t most = std::min(kMostTried, links_.of(id).size() + options_.links.near);
        for (const PeerId other : plan_of(peers_.at(id).group).by_distance(id)) {
            if (links_.of(id).size() >= most) break;
            if (links_.find(id, other)) continue;
            open_link(links_.open(id, other, id));
            any = true;
        }
    }
    return any;
}

void Master::on(Peer &peer, const wire::LinkReport &reported) {
    if (wire::is_trial(reported.attempt)) return on_trial(peer, reported);
    wire::LinkReport report = reported;
    const bool drops_large = report.fault == wire::PathFault::large_packets;
    const bool needs_relay = !report.up && !drops_large && links_.search(peer.id, report.other, report.attempt) &&
                             lacks_relay(peer, peers_.at(report.other));
    if (needs_relay)
        report.why += ". Both machines are behind NAT. Start the master with --relay, or forward a port to one of them";
    const GroupId group = peer.group;  // newcomers_changed() can remove the peer
    const auto change = links_.report(now_, peer.id, report, needs_relay, relay_numbers());
    if (change.kind == LinkBook::Change::Kind::stale) return note_silence(peer, report);  // the other end can report first
    const LinkBook::Link &link = *links_.find(peer.id, report.other);
    if (change.retry || link.state != LinkBook::State::dialing) link_queue_.end(peer.id, report.other, now_);
    begin_attempts();
    if (change.kind == LinkBook::Change::Kind::up) {
        newcomers_changed();
        return continue_pulls(group);
    }
    const std::string why = "the link between " + to_string(peer.id) + " and " + to_string(report.other) +
                            (change.was_up ? " broke: " : " could not be made: ") + report.why;
    outbox_.log(change.was_up ? LogLevel::warn : LogLevel::info, why);
    if (drops_large) {
        outbox_.log(
            LogLevel::warn,
            "a path between " + to_string(peer.id) + " and " + to_string(report.other) +
                " drops large packets without a notice, so their link takes small segments or a relay. Lower the MTU of their "
                "interfaces, or run `sysctl -w net.ipv4.tcp_mtu_probing=1` on both",
            Event::remark);
        if (Peer &far = peers_.at(report.other); !peer.proves_links && !far.proves_links) prove_links(peer, far);
    }
    const Peer *other = member(report.other);
    if (change.retry) {
        open_link(*change.retry);
    } else {
        outbox_.log(LogLevel::warn, to_string(peer.id) + " and " + to_string(report.other) +
                                        " cannot reach each other: they will not be neighbours");
        if (link.wanted != Time{}) {
            outbox_.send(peer.id, wire::NoLink{report.other, link.why});
            outbox_.send(report.other, wire::NoLink{peer.id, link.why});
        }
    }
    if (change.was_up && peer.member && other) {
        begin_freeze(group, why);
        note_silence(peer, report);
    }
    newcomers_changed();
    continue_pulls(group);
}

/// Makes a link between two members of a large group that have none.
void Master::on(Peer &peer, const wire::RequestLink &request) {
    const Peer *other = member(request.other);
    const auto refuse = [&](const std::string &why) { outbox_.send(peer.id, wire::NoLink{request.other, why}); };
    if (!other || other == &peer || other->group != peer.group) return refuse("it is not a member of the group");
    const LinkBook::Link *link = links_.find(peer.id, other->id);
    if (link && link->state == LinkBook::State::down) return refuse(link->why);
    if (!link) {
        if (std::max(links_.of(peer.id).size(), links_.of(other->id).size()) >= kMostLinks)
            return refuse("one of the two has " + std::to_string(kMostLinks) + " links");
        open_link(links_.open(peer.id, other->id, peer.id));
    }
    links_.want(peer.id, other->id, now_);
}

/// The links of the ring and of the way of Done.
std::set<LinkBook::Pair> Master::links_in_use(const Group &group) const {
    std::set<LinkBook::Pair> pairs;
    for (std::size_t i = 0; i < group.ring.size(); ++i) {
        pairs.insert(std::minmax(group.ring[i], group.ring[(i + 1) % group.ring.size()]));
        if (!group.tree.empty()) pairs.insert(std::minmax(group.ring[i], group.ring[group.tree[i]]));
    }
    return pairs;
}

/// Closes links that are not planned and that no member has requested lately. No operation is in flight in the groups `quiet`,
/// and their members receive this before they can begin one.
void Master::close_idle_links(const std::set<GroupId> &quiet) {
    if (now_ < next_look_at_links_) return;
    next_look_at_links_ = now_ + kIdleLook;
    std::set<LinkBook::Pair> used;
    for (const GroupId id : quiet)
        used.merge(links_in_use(groups_.at(id)));
    const auto unused = [&](const LinkBook::Pair &pair, const LinkBook::Link &link) {
        const Peer &a = peers_.at(pair.first), &b = peers_.at(pair.second);
        if (!a.member || !b.member || !quiet.contains(a.group) || groups_.at(a.group).full_mesh) return false;
        const bool wanted = link.wanted != Time{} && now_ - link.wanted < options_.idle_link;
        return link.state == LinkBook::State::up && !wanted && !used.contains(pair) &&
               !plan_of(a.group).contains(pair.first, pair.second);
    };
    for (const auto &[a, b] : links_.close(unused)) {
        changed_ = true;  // a master that restarts must not wait for the link
        outbox_.send(a, wire::CloseLink{b, false});
        outbox_.send(b, wire::CloseLink{a, false});
    }
}

Places Master::places_of(const std::vector<PeerId> &ids, bool with_learned) const {
    std::vector<Whereabouts> members;
    for (const PeerId id : ids)
        members.push_back({peers_.at(id).location.host(), peers_.at(id).site});
    auto links = links_.measured(ids);
    // A link that is made while a newcomer fetches has a long first round trip, which would make up sites.
    for (MeasuredLink &link : links) {
        const auto reported = [&](std::size_t from, std::size_t to) {
            const auto &paths = reports_.of(ids[from]).paths;
            const auto path = std::ranges::find(paths, ids[to], &wire::PathReport::other);
            return path == paths.end() || path->round_trip_us == 0 ? UINT32_MAX : path->round_trip_us;
        };
        if (links_.find(ids[link.first], ids[link.second])->relayed()) continue;
        link.round_trip_us = std::min({link.round_trip_us, reported(link.first, link.second), reported(link.second, link.first)});
    }
    if (with_learned && learns(ids)) rates_.fill_in(ids, links);
    Places places = find_places(members, std::move(links));
    // The list would only make the views longer.
    if (places.is_scattered() && ids.size() > options_.links.mesh) places.sites.clear();
    return places;
}

/// As LinkBook::best_ring. Before any probe, the ring already keeps the members of a host, and of a site, together.
std::optional<std::vector<PeerId>> Master::best_ring(const std::vector<PeerId> &ids, std::vector<PeerId> *left_out) const {
    const Places places = places_of(ids);
    if (auto learned = learns(ids) ? rates_.best_ring(ids, places, links_, now_) : std::nullopt) return learned;
    auto ring = links_.best_ring(ids, now_, left_out, places);
    // The search is not exhaustive, and newcomers were found to fit without regard to places.
    return ring || places == Places{} ? ring : links_.best_ring(ids, now_, left_out);
}

/// Gives the group a ring and the facts about its paths, which every member receives with the view.
void Master::set_ring(Group &group, const std::vector<PeerId> &ring) {
    group.ring = ring;
    group.full_mesh = links_.full_mesh(ring);
    group.places = places_of(ring);
    group.path = path_of(ring, group.places);
    group.change.sites = false;
    RankLinks links;
    if (!group.full_mesh) {
        std::map<PeerId, std::size_t> ranks;
        for (std::size_t rank = 0; rank < ring.size(); ++rank)
            ranks[ring[rank]] = rank;
        const auto add_rank = [&](PeerId id, std::vector<std::size_t> &to) {
            if (const auto found = ranks.find(id); found != ranks.end()) to.push_back(found->second);
        };
        const LinkPlan &plan = plan_of(peers_.at(ring.front()).group);
        for (const PeerId id : ring) {
            auto &others = links.of.emplace_back();
            for (const PeerId other : links_.linked_to(id)) {
                // Links that are not planned can be closed when they are not used.
                if (plan.contains(id, other) && !links_.find(id, other)->relayed()) add_rank(other, others);
            }
            std::ranges::sort(others);
        }
        if (ring.size() > options_.links.mesh) {
            for (const PeerId id : plan.top())
                add_rank(id, links.roots);
        }
    }
    group.tree = make_done_tree(ring.size(), group.full_mesh, group.path.round_trip_us < kNearUs, links);
    if (!group.full_mesh || group.places.sites.empty()) group.places.hosts.clear();  // no algorithm would use them
    const auto host_of = [this](PeerId id) { return peers_.at(id).location.reach.host; };
    const auto is_beside_first = [&](PeerId id) { return host_of(id) != 0 && host_of(id) == host_of(ring.front()); };
    if (group.full_mesh && group.places.sites.empty() && std::ranges::all_of(ring, is_beside_first))
        group.places.hosts.assign(ring.size(), 0);
}

/// Newcomers can be ready now, or not any more. In a large run thousands of links come up in a second, and the newcomers are
/// looked at together.
void Master::newcomers_changed() {
    if (peers_.size() <= kSmallRun) return refresh_ready();
    if (!ready_due_) ready_due_ = now_ + ready_interval(peers_.size());
}

void Master::on(Peer &peer, const wire::CatchUp &state) {
    if (state.rests && peer.member && peer.departure != Departure::Reason::resting)
        outbox_.log(LogLevel::warn, label(reports_, peer.id) + " is suspended, because its link seems to slow the run",
                    Event::state, peer.id);
    if (state.rests) expect_departure(peer.id, Departure::Reason::resting);
    if (peer.member || std::exchange(peer.catch_up, state).holds == state.holds) return;
    has_news_ = true;
    newcomers_changed();
}

void Master::refresh_ready() {
    ready_due_.reset();
    if (serves_fixed_groups()) return;  // see admit_fixed()
    fit_newcomers({});
    for (auto &[id, peer] : peers_)
        peer.fits = peer.ready;
    // An island is admitted whole. If one of its peers is missing or fits into no ring, the others also count as absent. That can
    // in turn leave other newcomers without a ring, so this repeats until no more are absent.
    std::set<PeerId> absent;
    for (const auto &[id, peer] : peers_) {
        if (!peer.member && peer.catch_up.holds && groups_.contains(peer.group)) absent.insert(id);
    }
    if (!absent.empty()) fit_newcomers(absent);
    for (;;) {
        std::set<PeerId> ready;
        for (const auto &[id, peer] : peers_) {
            if (peer.ready) ready.insert(id);
        }
        const std::size_t before = absent.size();
        absent.merge(islands_.blocked(ready));
        if (absent.size() == before) break;
        fit_newcomers(absent);
    }
    const bool is_any_ready = std::ranges::any_of(peers_, [](const auto &entry) { return entry.second.ready; });
    has_news_ |= std::exchange(newcomer_ready_, is_any_ready) != is_any_ready;
    refuse_unreachable();
}

/// Marks as ready the newcomers that could be admitted if the newcomers in `absent` were not there.
void Master::fit_newcomers(const std::set<PeerId> &absent) {
    std::map<GroupId, std::vector<PeerId>> members, newcomers;
    for (auto &[id, peer] : peers_) {
        peer.ready = false;
        if (!absent.contains(id)) (peer.member ? members : newcomers)[peer.group].push_back(id);
    }
    for (const auto &[group, waiting] : newcomers) {
        if (members[group].size() + waiting.size() <= kSmallRun)
            fit_some(members[group], waiting);
        else
            fit_many(members[group], waiting);
    }
}

void Master::fit_some(const std::vector<PeerId> &members, const std::vector<PeerId> &newcomers) {
    RingCandidates joined(links_, options_.links.mesh);
    for (const PeerId id : members)
        joined.include(id);
    const auto make_ready = [&](const std::vector<PeerId> &fitting) {
        if (!joined.add(fitting, now_)) return false;
        for (const PeerId id : fitting)
            peers_.at(id).ready = true;
        return true;
    };
    make_ready(newcomers);  // a ring can need several of them
    // If not all fit together, try each one. One newcomer can make a ring with another possible, so this repeats until nothing
    // changes.
    for (bool changed = true; changed;) {
        changed = false;
        for (const PeerId id : newcomers)
            changed = (!peers_.at(id).ready && make_ready({id})) || changed;
    }
}

/// In a large group, newcomers are ready as soon as most of their links are up, because one of many links can take long. Those
/// with the fewest links wait if no ring includes all.
void Master::fit_many(const std::vector<PeerId> &members, std::vector<PeerId> newcomers) {
    std::map<PeerId, std::size_t> links;
    for (const PeerId id : newcomers)
        links[id] = links_.linked_to(id).size();
    std::erase_if(newcomers, [&](PeerId id) { return links[id] < 2 || 2 * links[id] < links_.of(id).size(); });
    std::ranges::stable_sort(newcomers, std::ranges::greater(), [&](PeerId id) { return links[id]; });
    for (; !newcomers.empty(); newcomers.resize(newcomers.size() * 3 / 4)) {
        std::vector<PeerId> all = members;
        all.insert(all.end(), newcomers.begin(), newcomers.end());
        std::ranges::sort(all);
        if (!links_.has_ring(all, now_)) continue;
        for (const PeerId id : newcomers)
            peers_.at(id).ready = true;
        return;
    }
}

/// True if waiting can help newcomers of the group: its members change, or a link is being made. The link of another newcomer can
/// make a ring possible.
bool Master::can_change(GroupId id) const {
    const auto known = groups_.find(id);
    if (known != groups_.end() && known->second.freeze) return true;
    std::vector<PeerId> all;
    for (const auto &[other, theirs] : peers_) {
        if (theirs.group == id) all.push_back(other);
    }
    return !links_.all_settled(all);
}

/// Refuses newcomers that no ring includes, once waiting cannot help.
void Master::refuse_unreachable() {
    if (ready_due_ || serves_fixed_groups()) return;  // it is not known at present whether they fit
    std::vector<PeerId> unreachable;
    std::map<GroupId, bool> waits;  // the answer is the same for all newcomers of a group, and takes long in a large one
    for (const auto &[id, peer] : peers_) {
        if (peer.member || peer.fits || now_ - calls_.of(id).since < options_.misuse_grace) continue;
        const auto [answer, fresh] = waits.try_emplace(peer.group, false);
        if (fresh) answer->second = can_change(peer.group);
        if (!answer->second && !link_more({id})) unreachable.push_back(id);
    }
    for (const PeerId id : unreachable) {
        if (!peers_.contains(id)) continue;  // removed by the removal of the one before, which calls refresh_ready()
        remove(id, pcclRankConnectionFailed, to_string(id) + " cannot join: no ring includes it" + failed_paths(id));
    }
}

/// Refuses islands whose other peers did not come in time, and islands whose number is taken.
void Master::refuse_incomplete_islands() {
    const Duration limit = 3 * options_.misuse_grace;
    std::vector<PeerId> late;
    for (const auto &[id, peer] : peers_) {
        if (peer.island == 0 || peer.member || now_ - calls_.of(id).since < limit) continue;
        if (!islands_.is_whole(id) || islands_.in_run(id)) late.push_back(id);
    }
    for (const PeerId id : late) {
        const auto found = peers_.find(id);
        if (found == peers_.end()) continue;  // removed with another peer of its island
        if (islands_.in_run(id)) {
            remove(id, pcclInvalidUsage,
                   to_string(id) +
                       " cannot join: another island with the same number is in the run; give this island another number");
            continue;
        }
        const std::string came =
            std::to_string(islands_.peers_with(id).size()) + " of the " + std::to_string(found->second.island_peers);
        remove(id, pcclRankConnectionFailed,
               to_string(id) + " cannot join: " + came + " peers of its island came within " + pccl::to_string(limit) +
                   "; start all of them together");
    }
}

}  // namespace pccl::protocol
