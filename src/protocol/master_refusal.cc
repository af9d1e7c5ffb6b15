// MasterOptions::refuse_slow_newcomers: the refusal of newcomers for which members that could train would wait.
//
// The code is pcclInvalidUsage, because trainers join again after the codes of a failed network, and would hold the run again.
#include <algorithm>

#include "base/units.h"
#include "protocol/master.h"

namespace pccl::protocol {

/// Peers that found a group are not refused, and neither are those that members need for `min_peers`.
bool Master::may_refuse(const Peer &newcomer) const {
    const auto group = groups_.find(newcomer.group);
    if (!options_.refuse_slow_newcomers || group == groups_.end()) return false;
    const std::set<PeerId> &trained = group->second.sync.last_members();
    return !trained.empty() && !trained.contains(newcomer.id) &&
           std::ranges::none_of(trained, [&](PeerId id) { return reports_.of(id).min_peers > trained.size(); });
}

/// Returns whether the peer was removed. It must see a CatchUp before the end of the hold admits the peer.
bool Master::refuse_if_behind(const Peer &peer, const wire::ToMaster &message) {
    const auto *state = std::get_if<wire::CatchUp>(&message);
    if (state == nullptr || !state->falls_behind || peer.member || !may_refuse(peer)) return false;
    refuse_slow(peer.id, label(reports_, peer.id) +
                             " cannot join: it cannot catch up, and this master refuses slow newcomers. It receives " +
                             rate_text(static_cast<double>(state->bytes_per_s)) + ", and following the members takes " +
                             rate_text(static_cast<double>(state->needed_per_s)) +
                             ". Use a faster connection, longer rounds or quantization");
    return true;
}

void Master::refuse_slow_receivers(const RunSnapshot &run) {
    std::vector<std::pair<PeerId, std::string>> slow;
    const double limit_s = std::chrono::duration<double>(options_.straggler_after).count();
    for (const auto &[id, group] : groups_) {
        for (const auto &entry : group.sync.pulls()) {
            const Peer &peer = peers_.at(entry.first);
            if (now_ - entry.second.since < options_.straggler_after || !may_refuse(peer)) continue;
            std::string why =
                label(reports_, peer.id) + " cannot join: the members have waited " + pccl::to_string(options_.straggler_after) +
                " while it receives the shared state, and this master refuses slow newcomers: " + pull_text(run, peer.id);
            if (const std::uint64_t total = reports_.of(peer.id).pull.total; total != 0)
                why += ". Joining in time takes " + rate_text(static_cast<double>(total) / limit_s);
            slow.emplace_back(peer.id, why + ". Use a faster connection, or raise --straggler-after of the master");
        }
    }
    for (const auto &[id, why] : slow)
        refuse_slow(id, why);
}

void Master::refuse_slow(PeerId id, const std::string &why) {
    const auto found = peers_.find(id);
    if (found == peers_.end()) return;  // removed with a peer of its island
    new_connections_.remember_refusal(id, found->second.secret, why);
    remove(id, pcclInvalidUsage, why);
}

}  // namespace pccl::protocol
