// Decides which peers one ring can include, as peers are added one after another.
//
// Thousands of links can come up in a second, so the usual case is cheap: if each peer has links to three quarters of the others,
// there are many rings, and the search for the best one will find one. Half would suffice for a ring to exist (Dirac 1952, thm.
// 3). If a peer has fewer than two links, there is none. Only otherwise a ring is searched for here.
#pragma once

#include <algorithm>
#include <vector>

#include "protocol/link_book.h"

namespace pccl::protocol {

class RingCandidates {
public:
    /// `mesh`: as LinkLimits::mesh. Among more peers, the search can miss a ring however many links they have.
    explicit RingCandidates(const LinkBook &links, std::size_t mesh = kMostMeshed) : links_(links), mesh_(mesh) {}

    /// Adds a peer without a check: a member, which is in the present ring.
    void include(PeerId id) { insert(id); }

    /// Adds the newcomers if one ring includes them and all before them. False: it adds none, because there is no such ring, or
    /// because links between them are still being made.
    bool add(const std::vector<PeerId> &newcomers, Time now) {
        const std::vector<Entry> before = entries_;
        for (const PeerId id : newcomers)
            insert(id);
        const auto settled = [&](PeerId id) {
            return std::ranges::all_of(entries_, [&](const Entry &other) { return links_.settled(id, other.id); });
        };
        if (std::ranges::all_of(newcomers, settled) && has_ring(now)) return true;
        entries_ = before;
        return false;
    }

private:
    struct Entry {
        PeerId id;
        std::size_t links = 0;  ///< to other entries, that are up
    };

    void insert(PeerId id) {
        Entry added{id};
        for (Entry &other : entries_) {
            if (!links_.is_up(id, other.id)) continue;
            ++other.links;
            ++added.links;
        }
        entries_.push_back(added);
    }

    bool has_ring(Time now) const {
        if (entries_.size() < 2) return true;
        const std::size_t others = entries_.size() - 1, fewest = std::ranges::min(entries_, {}, &Entry::links).links;
        if (fewest < std::min<std::size_t>(2, others)) return false;
        return (entries_.size() <= mesh_ && 4 * fewest >= 3 * others) || links_.has_ring(ids(), now);
    }

    std::vector<PeerId> ids() const {
        std::vector<PeerId> ids;
        for (const Entry &entry : entries_)
            ids.push_back(entry.id);
        std::ranges::sort(ids);
        return ids;
    }

    const LinkBook &links_;
    const std::size_t mesh_;
    std::vector<Entry> entries_;
};

}  // namespace pccl::protocol
