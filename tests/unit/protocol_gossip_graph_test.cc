// The master's graph of neighbours for gossip.
#include "protocol/gossip_graph.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

using GossipGraphTest = MasterPartTest;

TEST_F(GossipGraphTest, FirstRequestDecidesForAllMembers) {
    GossipGraph graph;
    EXPECT_TRUE(graph.on_request(kAnn, {3, {wire::GraphKind::ring}}, {kAnn, kBob}, outbox_));
    EXPECT_EQ(sent<wire::Neighbours>(kAnn).at(0).call, 3U);
    EXPECT_EQ(sent<wire::Neighbours>(kBob).at(0).neighbours, std::vector{kAnn});
    EXPECT_FALSE(graph.on_request(kBob, {1, {wire::GraphKind::random_regular, 2}}, {kAnn, kBob}, outbox_));
    EXPECT_EQ(sent<wire::Neighbours>(kBob).back().code, pcclInvalidUsage);
}

TEST_F(GossipGraphTest, RestoredGraphIsRepairedForANewcomer) {
    GossipGraph graph;
    graph.on_request(kAnn, {1, {wire::GraphKind::ring}}, {kAnn, kBob}, outbox_);
    GossipGraph restored(graph.record());
    restored.update({kAnn, kBob, kCyd}, outbox_);
    EXPECT_EQ(sent<wire::Neighbours>(kCyd).at(0).epoch, 2U);
    EXPECT_EQ(sent<wire::Neighbours>(kCyd).at(0).neighbours.size(), 2U);
}

}  // namespace
}  // namespace pccl::protocol
