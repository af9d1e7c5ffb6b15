// The tree of a small operation, and the frames that a member in its middle accepts and rejects.
#include "peer/ops/routed_op.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/peer_operation.h"

namespace pccl::peer {
namespace {

using collective::Tree;
using collective::TreePlan;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using wire::FrameKind;

TEST(TreePlan, InvalidTreeOfAViewIsReplacedByTheRing) {
    for (const Tree &invalid : {Tree{}, {0, 0}, {1, 2, 0}, {0, 2, 1}, {0, 1, 1}, {0, 0, 3}})
        EXPECT_EQ(collective::tree_of(invalid, 3, false), (Tree{0, 0, 1}));
    EXPECT_EQ(collective::tree_of({1, 2, 2}, 3, false), (Tree{1, 2, 2}));
}

TEST(TreePlan, EveryRootKeepsTheEdges) {
    const Tree tree{3, 0, 0, 3, 3, 1};
    for (std::size_t root = 0; root < tree.size(); ++root) {
        Tree turned;
        for (std::size_t rank = 0; rank < tree.size(); ++rank) {
            const std::size_t parent = TreePlan(tree, rank, root).parent.value_or(rank);
            EXPECT_TRUE(rank == root ? parent == rank : tree[rank] == parent || tree[parent] == rank);
            turned.push_back(static_cast<std::uint32_t>(parent));
        }
        EXPECT_TRUE(collective::is_tree(turned));
    }
}

/// Rank 1 of five: its parent is rank 0, and its children are ranks 3 and 4.
class TreeMember : public testing::Test, protected OneMember {
protected:
    const std::vector<PeerId> ring{PeerId{10}, PeerId{11}, PeerId{12}, PeerId{13}, PeerId{14}};
    std::vector<float> data = std::vector<float>(100, 1.0F), result = data;

    void SetUp() override {
        describe(op::Collective::all_reduce, data.size());
        request.set_buffers(data.data(), result.data());
        follow(ring, collective::tree_routes(request.spec, TreePlan({0, 0, 0, 1, 1}, 1, 0), 5, 1));
    }
    static wire::FrameHeader frame(FrameKind kind, std::uint16_t from, std::uint32_t bytes = 400) {
        return {.kind = kind, .hop = from, .bytes = bytes};
    }
};

TEST_F(TreeMember, WaitsForItsChildrenAndThenForItsParent) {
    EXPECT_THAT(op->waits_for(), ElementsAre(ring[3], ring[4]));
    deliver(ring[4], frame(FrameKind::reduce_chunk, 4), 2);
    EXPECT_THAT(op->waits_for(), ElementsAre(ring[3]));
    deliver(ring[3], frame(FrameKind::reduce_chunk, 3), 2);
    EXPECT_THAT(op->waits_for(), ElementsAre(ring[0]));
}

TEST_F(TreeMember, RejectsInvalidChunks) {
    EXPECT_THAT(reject_reason(ring[2], frame(FrameKind::reduce_chunk, 2)), HasSubstr("shares no chunk"));
    EXPECT_THAT(reject_reason(ring[4], frame(FrameKind::reduce_chunk, 3)), HasSubstr("another member's rank"));
    EXPECT_THAT(reject_reason(ring[3], frame(FrameKind::gather_chunk, 3)), HasSubstr("another member distributes"));
    EXPECT_THAT(reject_reason(ring[0], frame(FrameKind::gather_chunk, 0)), HasSubstr("lacks this member's"));
    EXPECT_THAT(reject_reason(ring[3], frame(FrameKind::reduce_chunk, 3, 404)), HasSubstr("wrong length"));
    deliver(ring[3], frame(FrameKind::reduce_chunk, 3), 2);
    EXPECT_THAT(reject_reason(ring[3], frame(FrameKind::reduce_chunk, 3)), HasSubstr("sent before"));
}

}  // namespace
}  // namespace pccl::peer
