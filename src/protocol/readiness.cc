// See readiness.h.
#include "protocol/readiness.h"

#include <algorithm>
#include <map>

#include "protocol/master_io.h"
#include "protocol/ring_candidates.h"

namespace pccl::protocol {

bool Readiness::postpone(Time now, std::size_t peers) {
    if (peers <= kLargeRun) return false;
    // A look at n peers takes about n times 10 us.
    if (!due_) due_ = now + std::chrono::milliseconds(50) * std::max<std::size_t>(1, peers / 250);
    return true;
}

bool Readiness::refresh(Time now, const std::vector<Candidate> &peers) {
    due_.reset();
    fit(now, peers, {});
    fitting_ = ready_;
    std::set<PeerId> absent;
    for (const Candidate &peer : peers) {
        if (peer.is_catching_up) absent.insert(peer.id);
    }
    if (!absent.empty()) fit(now, peers, absent);
    // An island is admitted whole. If one of its peers is missing or fits into no ring, the others also count as absent. That can
    // in turn leave other newcomers without a ring, so this repeats until no more are absent.
    for (;;) {
        const std::size_t before = absent.size();
        absent.merge(islands_.blocked(ready_));
        if (absent.size() == before) break;
        fit(now, peers, absent);
    }
    const bool was_any_ready = std::exchange(is_any_ready_, !ready_.empty());
    return was_any_ready != is_any_ready_;
}

void Readiness::forget(PeerId id) {
    fitting_.erase(id);
    ready_.erase(id);
}

/// Marks as ready the newcomers that could be admitted if the newcomers in `absent` were not there.
void Readiness::fit(Time now, const std::vector<Candidate> &peers, const std::set<PeerId> &absent) {
    ready_.clear();
    std::map<GroupId, std::vector<PeerId>> members;
    std::map<GroupId, std::vector<PeerId>> newcomers;
    for (const Candidate &peer : peers) {
        if (!absent.contains(peer.id)) (peer.is_member ? members : newcomers)[peer.group].push_back(peer.id);
    }
    for (const auto &[group, waiting] : newcomers) {
        if (members[group].size() + waiting.size() <= kLargeRun)
            fit_some(now, members[group], waiting);
        else
            fit_many(now, members[group], waiting);
    }
}

void Readiness::fit_some(Time now, const std::vector<PeerId> &members, const std::vector<PeerId> &newcomers) {
    RingCandidates joined(links_, mesh_);
    for (const PeerId id : members)
        joined.include(id);
    const auto make_ready = [&](const std::vector<PeerId> &fitting) {
        if (!joined.add(fitting, now)) return false;
        ready_.insert(fitting.begin(), fitting.end());
        return true;
    };
    make_ready(newcomers);  // a ring can need several of them
    // If not all fit together, try each one. One newcomer can make a ring with another possible, so this repeats until nothing
    // changes.
    for (bool changed = true; changed;) {
        changed = false;
        for (const PeerId id : newcomers)
            changed = (!is_ready(id) && make_ready({id})) || changed;
    }
}

/// In a large group, newcomers are ready as soon as most of their links are up, because one of many links can take long. Those
/// with the fewest links wait if no ring includes all.
void Readiness::fit_many(Time now, const std::vector<PeerId> &members, std::vector<PeerId> newcomers) {
    std::map<PeerId, std::size_t> links;
    for (const PeerId id : newcomers)
        links[id] = links_.linked_to(id).size();
    std::erase_if(newcomers, [&](PeerId id) { return links[id] < 2 || 2 * links[id] < links_.of(id).size(); });
    std::ranges::stable_sort(newcomers, std::ranges::greater(), [&](PeerId id) { return links[id]; });
    for (; !newcomers.empty(); newcomers.resize(newcomers.size() * 3 / 4)) {
        std::vector<PeerId> all = members;
        all.insert(all.end(), newcomers.begin(), newcomers.end());
        std::ranges::sort(all);
        if (!links_.has_ring(all, now)) continue;
        ready_.insert(newcomers.begin(), newcomers.end());
        return;
    }
}

}  // namespace pccl::protocol
