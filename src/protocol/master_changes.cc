// Applies the changes of a view that nothing forces. ViewChanges decides when, and RingChooser whether the rates need one.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {
namespace {

/// The reports of one operation arrive within this time.
constexpr Duration kGatherRates = std::chrono::milliseconds(100);

}  // namespace

void Master::on(Peer &peer, const wire::LinkRate &rate) {
    if (!peer.member) return;
    if (rate.to == peer.id && rings_.has_rates_of(peer.id)) {  // the peer wants a fixed order from now on
        rings_.forget(peer.id);
        const RingLayout &layout = groups_.at(peer.group).layout;
        const bool is_outdated = rings_.rates_differ(now_, layout) ||
                                 rings_.best_ring(now_, members_of(peer.group)).value_or(layout.ring) != layout.ring;
        changes_.note_comparison(now_, peer.group, is_outdated);
    }
    if (!member(rate.to) || !links_.book().is_up(peer.id, rate.to) || rate.kbit_per_s == 0) return;
    rings_.learn(now_, peer.id, rate);
    outbox_.log(LogLevel::debug, to_string(peer.id) + " has reached " + std::to_string(rate.kbit_per_s / 1000) + " Mbit/s to " +
                                     to_string(rate.to) + (rate.is_limit ? ", which is its limit" : ""));
    changes_.note_rates(peer.group, now_ + kGatherRates);
    if (links_.on_rate(peer.id, rate)) renew_link(peer.id, rate.to);
}

void Master::pursue_changes() {
    for (const auto &entry : groups_) {
        const RingLayout &layout = entry.second.layout;
        const auto rates_differ = [&] { return rings_.rates_differ(now_, layout); };
        if (changes_.pursue(now_, entry.first, is_busy(entry.second), options_.heartbeat_interval, rates_differ))
            changes_.begin_pause(now_, entry.first, next_freeze_++, layout.ring);
    }
}

void Master::on(Peer &peer, const wire::Paused &answer) {
    const Group &group = groups_.at(peer.group);
    if (!changes_.on_answer(now_, peer.group, peer.id, answer, is_busy(group))) return;
    if (!changes_.is_outdated(peer.group)) return begin_freeze(peer.group, "links are made again on new paths");
    changes_.rest(now_, peer.group, rings_.knows_better_ring(now_, group.layout.ring));
    begin_freeze(peer.group, "operations have shown the rates of the links");
}

/// All members are frozen. False: the view waits for links that are made again.
bool Master::renew_links(GroupId id, Group &group) {
    for (const auto &[a, b] : group.freeze->take_silent_links()) {
        if (!member(a) || !member(b)) continue;
        // Both have answered, so the path is at fault.
        for (const auto &[first, second] : links_.prove_links(now_, a, b))
            renew_link(first, second);
    }
    for (const auto &[a, b] : changes_.take_links(id)) {
        if (!links_.book().is_up(a, b)) continue;
        links_.open(now_, a, b, a);
        group.freeze->note_renewed_link({a, b});
    }
    return !group.freeze->awaits_renewed_links(links_.book());
}

}  // namespace pccl::protocol
