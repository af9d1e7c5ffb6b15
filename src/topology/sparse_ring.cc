// See sparse_ring.h.
#include "topology/sparse_ring.h"

#include <algorithm>

#include "topology/speeds.h"

namespace pccl::topology {
namespace {

/// The ends of the two ways are at most this number of peers apart. This bounds the work for each peer.
constexpr std::size_t kReach = 16;
/// The ring is tried from this number of peers: the first ones can have too few links.
constexpr std::size_t kStarts = 4;

/// The sum is that of the links' times for a fixed number of bits, negated. A sum of speeds would accept many crossings between
/// sites to gain a few links inside hosts.
Score with_link(const Score &score, std::int64_t bits_per_s) {
    constexpr std::int64_t kBits = 10'000'000'000'000;
    return {std::min(score.slowest, bits_per_s), score.sum - kBits / bits_per_s};
}

/// Both ways as far as the last placed peer, which is the end of one of them.
struct Ends {
    std::size_t other = 0;  ///< the end of the other way
    bool up = true;         ///< the last placed peer is on the way up
    Score score;
    std::size_t before = 0;  ///< index in the `Ends` of the peer that was placed before
};

/// A placed peer, with every pair of ends that it can be a part of.
struct Place {
    std::size_t peer = 0;
    std::vector<Ends> ends;
};

class Search {
public:
    explicit Search(const SparseLinks &links) : links_(links), typical_(median()) {}

    std::optional<Ring> from(std::size_t start) {
        places_ = {{start, {{start, true, {INT64_MAX, 0}, 0}}}};
        left_.clear();
        for (std::size_t peer = 0; peer < links_.size(); ++peer) {
            if (peer == start) continue;
            Place place{peer, peer < start ? std::vector<Ends>{} : continued(places_.back(), peer)};
            if (place.ends.empty())
                left_.push_back(peer);
            else
                places_.push_back(std::move(place));
        }
        return closed() && insert_left() ? std::optional(ring()) : std::nullopt;
    }
    /// After from() found no ring.
    const std::vector<std::size_t> &left_out() const { return left_; }

private:
    double median() const {
        std::vector<double> known;
        for (const auto &links : links_) {
            for (const SparseLink &link : links) {
                if (link.there > 0) known.push_back(link.there);
            }
        }
        if (known.empty()) return 1;
        const auto middle = known.begin() + static_cast<std::ptrdiff_t>(known.size() / 2);
        std::nth_element(known.begin(), middle, known.end());
        return *middle;
    }

    /// The speed from one peer to another; 0 if they have no link.
    std::int64_t speed(std::size_t from, std::size_t to) const {
        const auto &links = links_[from];
        const auto found = std::ranges::lower_bound(links, to, {}, &SparseLink::other);
        if (found == links.end() || found->other != to) return 0;
        return to_bits(found->there > 0 ? found->there : typical_);
    }
    std::int64_t speed(std::size_t low, std::size_t high, bool up) const { return up ? speed(low, high) : speed(high, low); }

    /// True if a peer at or behind `place` can follow this end.
    bool can_continue(std::size_t end, std::size_t place) const {
        return place - end <= kReach && !links_[end].empty() && links_[end].back().other >= place;
    }

    std::vector<Ends> continued(const Place &last, std::size_t next) const {
        std::vector<Ends> all;
        const auto add = [&](std::size_t other, bool up, const Ends &from, std::size_t index, std::int64_t added) {
            if (added == 0 || !can_continue(other, next)) return;
            const Score score = with_link(from.score, added);
            const auto same = std::ranges::find_if(all, [&](const Ends &ends) { return ends.other == other && ends.up == up; });
            if (same == all.end())
                all.push_back({other, up, score, index});
            else if (score > same->score)
                *same = {other, up, score, index};
        };
        const std::int64_t up = speed(last.peer, next), down = speed(next, last.peer);
        for (std::size_t i = 0; i < last.ends.size(); ++i) {
            const Ends &ends = last.ends[i];
            add(ends.other, ends.up, ends, i, ends.up ? up : down);
            add(last.peer, !ends.up, ends, i, speed(ends.other, next, !ends.up));
        }
        return all;
    }

    /// Joins the two ends into a ring, `next_`. The last peers are left out if they have no link for that.
    bool closed() {
        for (; places_.size() > 1; places_.pop_back()) {
            const Place &last = places_.back();
            std::optional<std::size_t> best;
            Score most;
            for (std::size_t i = 0; i < last.ends.size(); ++i) {
                const Ends &ends = last.ends[i];
                const std::int64_t added = ends.up ? speed(last.peer, ends.other) : speed(ends.other, last.peer);
                if (added == 0) continue;
                const Score score = with_link(ends.score, added);
                if (best && score <= most) continue;
                best = i;
                most = score;
            }
            if (best) {
                join(*best);
                return true;
            }
            left_.push_back(last.peer);
        }
        return false;
    }

    void join(std::size_t ends) {
        std::vector<std::size_t> up, down;  // from the last peer back to the first
        for (std::size_t place = places_.size(); place-- > 1;) {
            const Ends &at = places_[place].ends[ends];
            (at.up ? up : down).push_back(places_[place].peer);
            ends = at.before;
        }
        Ring ring{places_.front().peer};
        ring.insert(ring.end(), up.rbegin(), up.rend());
        ring.insert(ring.end(), down.begin(), down.end());
        next_.assign(links_.size(), links_.size());
        for (std::size_t i = 0; i < ring.size(); ++i)
            next_[ring[i]] = ring[(i + 1) % ring.size()];
    }

    /// Inserts the peers that were left out, each between two neighbours with links to it.
    bool insert_left() {
        for (bool changed = true; changed && !left_.empty();)
            changed = std::erase_if(left_, [&](std::size_t peer) { return insert(peer); }) > 0;
        return left_.empty();
    }

    bool insert(std::size_t peer) {
        std::int64_t most = 0;
        std::size_t after = 0;
        for (const SparseLink &link : links_[peer]) {
            const std::size_t next = next_[link.other];
            if (next == links_.size()) continue;  // it is left out, too
            const std::int64_t slower = std::min(speed(link.other, peer), speed(peer, next));
            if (slower <= most) continue;
            most = slower;
            after = link.other;
        }
        if (most == 0) return false;
        next_[peer] = next_[after];
        next_[after] = peer;
        return true;
    }

    Ring ring() const {
        Ring ring{0};
        for (std::size_t at = next_[0]; at != 0; at = next_[at])
            ring.push_back(at);
        return ring;
    }

    const SparseLinks &links_;
    double typical_;
    std::vector<Place> places_;
    std::vector<std::size_t> left_;  ///< peers that are on neither way
    std::vector<std::size_t> next_;  ///< in the ring; the number of peers for a peer that is not in it
};

}  // namespace

std::optional<std::vector<std::size_t>> sparse_ring(const SparseLinks &links, std::vector<std::size_t> &left_out) {
    left_out.clear();
    if (links.size() < 2) return Ring(links.size());
    Search search(links);
    for (std::size_t start = 0; start < std::min(kStarts, links.size()); ++start) {
        if (auto ring = search.from(start)) return ring;
        if (start == 0 || search.left_out().size() < left_out.size()) left_out = search.left_out();
    }
    return std::nullopt;
}

}  // namespace pccl::topology
