// The way of Done: how the members of an epoch learn that all of them have the result of an operation, without the master. Pure.
//
// If every two members have a link, each member sends Done to all others. An operation is committed at a member when the Done of
// every other member has arrived, which takes half a round trip. Members that are near each other, very large groups, and groups
// in which some pairs have no link use a tree of links instead: a member sends Done to its parent when it has its own result and
// the Done of all its children. When the root has all of them, the operation is committed there, and it sends that down the tree.
// In a small full mesh, the root of a rooted operation is the root of its tree, so Done can share a write with the data.
//
// Guarantee: an operation is committed at a member only if every member of the epoch has its result.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/ids.h"

namespace pccl::protocol {

/// In a full mesh of up to this many members, each sends its Done straight to the root of a rooted operation.
inline constexpr std::size_t kMostAroundRoot = 17;

/// The votes of one operation, as one member knows them.
struct DoneVotes {
    std::vector<PeerId> missing;  ///< members whose Done it needs and does not have
    bool own = false;             ///< it has its own result
    bool all = false;             ///< every member has the result: the operation is committed
    PeerId root = {};             ///< of a star that replaces the epoch's tree; 0: none
};

/// The place of one member on the way of Done.
class DoneTree {
public:
    /// `tree`: as in wire::View. An impossible one counts as empty.
    void start_epoch(const std::vector<PeerId> &ring, std::size_t rank, const std::vector<std::uint32_t> &tree,
                     bool full_mesh = false);
    /// `root`: of the operation, if it has one. The guarantee holds even if members name different roots.
    DoneVotes begin(PeerId root = {}) const;

    /// A Done to send.
    struct Notice {
        std::vector<PeerId> to;
        bool all = false;  ///< every member has the result
    };
    /// This member has its result. Called once for an operation.
    Notice finish(DoneVotes &votes) const;
    /// Done has arrived from another member. Ignores one that this member does not expect.
    Notice receive(DoneVotes &votes, PeerId from, bool all) const;

private:
    bool direct() const { return above_ == PeerId{}; }
    PeerId above(const DoneVotes &votes) const { return votes.root == PeerId{} ? above_ : votes.root; }
    std::vector<PeerId> below(const DoneVotes &votes) const;
    Notice advance(DoneVotes &votes) const;

    PeerId self_;
    PeerId above_;               ///< the parent; this member at the root, and 0 without a tree
    std::vector<PeerId> below_;  ///< the children; without a tree all other members
    std::vector<PeerId> star_;   ///< all other members, if an operation's root can replace that of the tree
};

/// The links of a group in which some pairs have none, by rank. Neighbours in the ring always have one.
struct RankLinks {
    std::vector<std::vector<std::size_t>> of;  ///< the ranks to which each member has a link
    std::vector<std::size_t> roots;            ///< ranks from which all members can be near, if known
};

/// The tree for a ring of `members`, as the rank of each member's parent; the root is its own parent. Empty: no tree is needed.
/// `near`: all members are near each other. `links` is needed only without a full mesh.
std::vector<std::uint32_t> make_done_tree(std::size_t members, bool full_mesh, bool near, const RankLinks &links);

}  // namespace pccl::protocol
