// See done_tree.h.
#include "protocol/done_tree.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "collective/algorithm.h"

namespace pccl::protocol {
namespace {

/// Larger groups use a tree, because each member would send this many frames per operation.
constexpr std::size_t kMostDirect = 256;
/// Children of a member in a tree of a group in which all pairs have a link: 4096 members are three levels.
constexpr std::size_t kFanOut = kMostAroundRoot - 1;

}  // namespace

void DoneTree::start_epoch(const std::vector<PeerId> &ring, std::size_t rank, const std::vector<std::uint32_t> &tree,
                           bool full_mesh) {
    star_.clear();
    below_.clear();
    const bool usable =
        tree.size() == ring.size() && std::ranges::all_of(tree, [&](std::uint32_t parent) { return parent < ring.size(); });
    self_ = ring[rank];
    above_ = usable ? ring[tree[rank]] : PeerId{};
    for (std::size_t other = 0; other < ring.size(); ++other) {
        if (other != rank && (!usable || tree[other] == rank)) below_.push_back(ring[other]);
        if (other != rank && usable && full_mesh && ring.size() <= kMostAroundRoot) star_.push_back(ring[other]);
    }
}

DoneVotes DoneTree::begin(PeerId root) const {
    DoneVotes votes;
    if (!star_.empty() && (root == self_ || std::ranges::find(star_, root) != star_.end())) votes.root = root;
    votes.missing = below(votes);
    return votes;
}

std::vector<PeerId> DoneTree::below(const DoneVotes &votes) const {
    if (votes.root == PeerId{}) return below_;
    return votes.root == self_ ? star_ : std::vector<PeerId>{};
}

DoneTree::Notice DoneTree::finish(DoneVotes &votes) const {
    votes.own = true;
    Notice notice = advance(votes);
    if (direct()) notice.to = below_;
    return notice;
}

DoneTree::Notice DoneTree::receive(DoneVotes &votes, PeerId from, bool all) const {
    if (votes.all) return {};
    if (all) {
        if (direct() || from != above(votes) || !votes.own || !votes.missing.empty()) return {};
        votes.all = true;
        return {below(votes), true};
    }
    return std::erase(votes.missing, from) > 0 ? advance(votes) : Notice{};
}

DoneTree::Notice DoneTree::advance(DoneVotes &votes) const {
    if (!votes.own || !votes.missing.empty()) return {};
    if (!direct() && above(votes) != self_) return {{above(votes)}, false};
    votes.all = true;
    return direct() ? Notice{} : Notice{below(votes), true};
}

namespace {

struct Tree {
    std::vector<std::uint32_t> parents;
    std::size_t levels = 0;
};

/// The shortest ways from one member to all others.
Tree shortest_ways(const std::vector<std::vector<std::size_t>> &links, std::size_t root) {
    const std::size_t members = links.size();
    Tree tree{std::vector<std::uint32_t>(members, 0), 0};
    std::vector<std::size_t> level(members, SIZE_MAX), queue{root};
    level[root] = 0;
    tree.parents[root] = static_cast<std::uint32_t>(root);
    for (std::size_t next = 0; next < queue.size(); ++next) {
        const std::size_t parent = queue[next];
        tree.levels = level[parent];
        const auto reach = [&](std::size_t rank) {
            if (level[rank] != SIZE_MAX) return;
            level[rank] = level[parent] + 1;
            tree.parents[rank] = static_cast<std::uint32_t>(parent);
            queue.push_back(rank);
        };
        std::ranges::for_each(links[parent], reach);
        reach((parent + 1) % members);
        reach((parent + members - 1) % members);
    }
    return tree;
}

/// Moves children from busy members to other linked ones, where that adds no level. Each child costs its parent's uplink a frame.
void spread_children(Tree &tree, const std::vector<std::vector<std::size_t>> &links) {
    constexpr std::size_t kFewChildren = 4, kMostSpread = 256;  // the time grows with the square of the members
    std::vector<std::uint32_t> &parents = tree.parents;
    const std::size_t members = parents.size();
    std::vector<std::size_t> children, level, height;
    const auto survey = [&] {
        children = level = height = std::vector<std::size_t>(members);
        for (std::size_t rank = 0; rank < members; ++rank) {
            if (parents[rank] != rank) ++children[parents[rank]];
            for (std::size_t at = rank; parents[at] != at; at = parents[at])
                height[parents[at]] = std::max(height[parents[at]], ++level[rank]);
        }
    };
    const auto is_below = [&](std::size_t at, std::size_t rank) {
        while (at != rank && parents[at] != at)
            at = parents[at];
        return at == rank;
    };
    for (bool has_moved = members <= kMostSpread; std::exchange(has_moved, false);) {
        survey();
        for (std::size_t rank = 0; rank < members; ++rank) {
            for (const std::size_t other : links[rank]) {
                if (children[parents[rank]] <= std::max(kFewChildren, children[other] + 1)) continue;
                if (level[other] + 1 + height[rank] > tree.levels || is_below(other, rank)) continue;
                parents[rank] = static_cast<std::uint32_t>(other);
                has_moved = true;
                survey();
            }
        }
    }
}

}  // namespace

std::vector<std::uint32_t> make_done_tree(std::size_t members, bool full_mesh, bool near, const RankLinks &links) {
    if (full_mesh && members <= (near ? collective::kMostDirectNear : kMostDirect)) return {};
    if (full_mesh) {
        std::vector<std::uint32_t> tree(members, 0);
        // From the last rank down, because that member combines small operations (collective/blocks.h) and is awake.
        const std::size_t last = members - 1;
        for (std::size_t place = 0; place < members; ++place)
            tree[last - place] = static_cast<std::uint32_t>(place == 0 ? last : last - (place - 1) / kFanOut);
        return tree;
    }
    const auto most = std::ranges::max_element(links.of, {}, [](const auto &ranks) { return ranks.size(); });
    Tree best = shortest_ways(links.of, static_cast<std::size_t>(most - links.of.begin()));
    for (const std::size_t root : links.roots) {
        if (Tree tree = shortest_ways(links.of, root); tree.levels < best.levels) best = std::move(tree);
    }
    spread_children(best, links.of);
    return best.parents;
}

}  // namespace pccl::protocol
