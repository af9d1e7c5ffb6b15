// The place of one member in a tree over which a small operation travels. Pure: all members compute the same tree.
//
// The edges are those of the tree of Done (protocol/done_tree.h), so their links exist. A rooted collective uses the same edges,
// with its root at the top.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

namespace pccl::collective {

/// The rank of each member's parent. The member at the top is its own parent.
using Tree = std::vector<std::uint32_t>;

/// True if the parents of every member lead to one top.
inline bool is_tree(const Tree &tree) {
    const std::size_t members = tree.size();
    std::vector<std::size_t> reached_from(members, members);
    std::size_t tops = 0;
    for (std::size_t start = 0; start < members; ++start) {
        std::size_t at = start;
        for (; at < members && reached_from[at] == members; at = tree[at])
            reached_from[at] = start;
        if (at >= members || (reached_from[at] == start && tree[at] != at)) return false;
        tops += tree[start] == start;
    }
    return tops == 1;
}

/// Returns the tree of a view if it has one. Otherwise a binary tree or, if not all pairs have a link, the ring.
inline Tree tree_of(const Tree &of_view, std::size_t members, bool full_mesh) {
    if (of_view.size() == members && is_tree(of_view)) return of_view;
    Tree tree(members, 0);
    for (std::uint32_t rank = 1; rank < members; ++rank)
        tree[rank] = full_mesh ? (rank - 1) / 2 : rank - 1;
    return tree;
}

struct TreePlan {
    /// `root`: the rank that must be at the top. Any other number leaves the tree as it is.
    TreePlan(Tree tree, std::size_t rank, std::size_t root) {
        for (auto at = static_cast<std::uint32_t>(root), below = at; root < tree.size();) {  // reverses the way to the top
            const std::uint32_t above = std::exchange(tree[at], below);
            if (above == at) break;
            below = std::exchange(at, above);
        }
        if (tree[rank] != rank) parent = tree[rank];
        for (std::size_t other = 0; other < tree.size(); ++other) {
            if (other != rank && tree[other] == rank) children.push_back(other);
        }
    }

    std::optional<std::size_t> parent;  ///< empty at the top
    std::vector<std::size_t> children;  ///< in ascending order
};

}  // namespace pccl::collective
