// Changes of a view that nothing forces: new links for some pairs, and sites or a ring that follow from the learned rates.
//
// Such a change must not fail a call, so the master first pauses the group. If all members have started the same operations,
// those end by themselves, and the usual Freeze then finds none. Otherwise the members continue, and the master tries again
// later. A pause only delays calls: no guarantee of the protocol depends on it. peer_pause.cc is the other side.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {
namespace {

using namespace std::chrono_literals;

/// The reports of one operation arrive within this time.
constexpr Duration kGatherRates = 100ms;
constexpr Duration kAnswerLimit = 2s;
constexpr Duration kFirstRetry = 50ms, kLastRetry = 30s;
/// Between two changes by rates. The time doubles, so that uncertain rates cost little.
constexpr Duration kFirstRest = 1s, kLongestRest = 10min;
/// Inside a site, paths count as much faster than its uplink (collective/algorithm.cc) unless they are known to be below this.
constexpr double kMuchFaster = 4;

double inside_factor(const wire::PathFacts &path) {
    if (path.mbit_per_s == 0 || path.inside_mbit_per_s == 0) return kMuchFaster;
    return std::min(kMuchFaster, static_cast<double>(path.inside_mbit_per_s) / path.mbit_per_s);
}

}  // namespace

void Master::on(Peer &peer, const wire::LinkRate &rate) {
    if (peer.member && rate.to == peer.id && rates_.covers({peer.id})) {  // the peer wants a fixed order from now on
        rates_.forget(peer.id);
        Group &group = groups_.at(peer.group);
        group.change.has_new_rates = false;
        group.change.sites =
            rates_differ(group) || best_ring(members_of(peer.group)).value_or(group.layout.ring) != group.layout.ring;
        look_for_changes(now_);
    }
    if (!peer.member || !member(rate.to) || !links_.book().is_up(peer.id, rate.to) || rate.kbit_per_s == 0) return;
    rates_.report(now_, peer.id, rate.to, rate.kbit_per_s / 1000.0, rate.is_limit);
    outbox_.log(LogLevel::debug, to_string(peer.id) + " has reached " + std::to_string(rate.kbit_per_s / 1000) + " Mbit/s to " +
                                     to_string(rate.to) + (rate.is_limit ? ", which is its limit" : ""));
    groups_.at(peer.group).change.has_new_rates = true;
    look_for_changes(now_ + kGatherRates);
    if (links_.on_rate(peer.id, rate)) renew_link(peer.id, rate.to);
}

bool Master::learns(const std::vector<PeerId> &ids) const {
    return ids.size() > 2 && ids.size() <= options_.links.mesh && rates_.covers(ids);
}

/// Probes come first. Learned rates are only lower bounds, so they replace the assumed ones only where the choice of the
/// algorithm depends on them.
wire::PathFacts Master::path_of(const std::vector<PeerId> &ring, const Places &places) const {
    const wire::PathFacts probed = links_.book().path_facts(ring, places);
    wire::PathFacts learned = probed;
    if (probed.mbit_per_s > 0 || places.sites.empty() || !learns(ring) || !rates_.describe(ring, places, learned)) return probed;
    return inside_factor(learned) < kMuchFaster || places.sites != places_of(ring, false).sites ? learned : probed;
}

bool Master::rates_differ(const Group &group) const {
    const auto is_present = [this](PeerId id) { return peers_.contains(id); };
    if (!learns(group.layout.ring) && (group.layout.places.sites.empty() || !std::ranges::all_of(group.layout.ring, is_present)))
        return false;
    const Places places = places_of(group.layout.ring);
    if (places.sites != group.layout.places.sites) return true;
    if (learns(group.layout.ring) && rates_.knows_better_ring(group.layout.ring, places, links_.book(), now_)) return true;
    const double ratio = inside_factor(path_of(group.layout.ring, places)) / inside_factor(group.layout.path);
    return ratio >= 2 || ratio <= 0.5;
}

void Master::look_for_changes(Time at) { changes_due_ = std::min(changes_due_.value_or(at), at); }

void Master::pursue_changes() {
    changes_due_.reset();
    for (auto &[id, group] : groups_) {
        Change &change = group.change;
        if (change.pause && !change.pause->unanswered.empty()) {
            if (now_ < change.pause->answer_by)
                look_for_changes(change.pause->answer_by);
            else
                end_pause(id);
        }
        if (change.has_new_rates && now_ >= change.rested_at) {
            change.has_new_rates = false;
            change.sites = rates_differ(group);
        }
        if (change.has_new_rates) look_for_changes(change.rested_at);
        if (change.pause || (!change.sites && change.links.empty())) continue;
        if (is_busy(group)) change.not_before = std::max(change.not_before, now_ + options_.heartbeat_interval);
        if (now_ < change.not_before) {
            look_for_changes(change.not_before);
            continue;
        }
        const std::set<PeerId> members(group.layout.ring.begin(), group.layout.ring.end());
        change.pause = PauseState{next_freeze_++, now_ + kAnswerLimit, members, members, 0};
        look_for_changes(change.pause->answer_by);
        for (const PeerId member : members)
            outbox_.send(member, wire::Pause{change.pause->id});
    }
}

/// Lets the members continue without a change.
void Master::end_pause(GroupId id) {
    Change &change = groups_.at(id).change;
    if (!std::exchange(change.pause, std::nullopt)) return;
    change.retry = std::clamp<Duration>(2 * change.retry, kFirstRetry, kLastRetry);
    look_for_changes(change.not_before = now_ + change.retry);
    for (const PeerId member : members_of(id))
        outbox_.send(member, wire::Pause{});
}

void Master::on(Peer &peer, const wire::Paused &answer) {
    Group &group = groups_.at(peer.group);
    Change &change = group.change;
    if (!change.pause || change.pause->id != answer.pause) return;
    PauseState &pause = *change.pause;
    if (answer.begun == 0 || (pause.begun != 0 && pause.begun != answer.begun) || is_busy(group)) return end_pause(peer.group);
    pause.begun = answer.begun;
    pause.unanswered.erase(peer.id);
    if (answer.idle) pause.working.erase(peer.id);
    if (!pause.working.empty()) return;
    change.retry = {};
    if (change.sites) {
        const bool is_trial = rates_.knows_better_ring(group.layout.ring, places_of(group.layout.ring), links_.book(), now_);
        change.rest = std::clamp<Duration>((is_trial ? 1 : 2) * change.rest, kFirstRest, kLongestRest);
        change.rested_at = now_ + change.rest;
    }
    begin_freeze(peer.group, change.sites ? "operations have shown the rates of the links" : "links are made again on new paths");
}

/// All members are frozen. False: the view waits for links that are made again.
bool Master::renew_links(Group &group) {
    for (const auto &[a, b] : std::exchange(group.freeze->silent, {})) {
        if (!member(a) || !member(b)) continue;
        // Both have answered, so the path is at fault.
        for (const auto &[first, second] : links_.prove_links(now_, a, b))
            renew_link(first, second);
    }
    for (const auto &[a, b] : std::exchange(group.change.links, {})) {
        if (!links_.book().is_up(a, b)) continue;
        links_.open(now_, a, b, a);
        group.freeze->renewed.emplace(a, b);
    }
    return std::ranges::all_of(group.freeze->renewed,
                               [&](const auto &pair) { return links_.book().settled(pair.first, pair.second); });
}

}  // namespace pccl::protocol
