// The making of links, without a master.
#include "protocol/link_maker.h"

#include "protocol_linked_peers.h"

namespace pccl::protocol {
namespace {

using LinkMakerTest = LinkedPeersTest;

TEST_F(LinkMakerTest, BrokenLinkIsOrderedAgainFromBothEnds) {
    ASSERT_TRUE(links_.book().full_mesh({kAnn, kBob, kCyd}));
    const LinkMaker::Outcome outcome = report(kAnn, kBob, false);
    EXPECT_TRUE(outcome.broke);
    EXPECT_EQ(outcome.why, "the link between peer 1 and peer 2 broke: test");
    EXPECT_EQ(sent<wire::OpenLink>(kAnn).back().attempt, 2U);
    EXPECT_NE(sent<wire::OpenLink>(kAnn).back().dial, sent<wire::OpenLink>(kBob).back().dial);
}

TEST_F(LinkMakerTest, LinksOfMembersAreLeftToTheCallerForAProof) {
    const LinkMaker::Outcome outcome = report(kAnn, kBob, false, wire::PathFault::large_packets);
    EXPECT_EQ(outcome.to_renew, (std::vector<LinkBook::Pair>{{kAnn, kCyd}, {kBob, kCyd}}));
    EXPECT_TRUE(links_.book().is_up(kAnn, kCyd));
    EXPECT_TRUE(links_.end_of(kBob).proves_links);
}

TEST_F(LinkMakerTest, AttemptThatNeedsARelayGetsTheNextOne) {
    report(kAnn, kBob, false);
    links_.on_need_relay(kAnn, {kBob, 2});
    EXPECT_TRUE(sent<wire::UseRelay>(kAnn).empty());
    relays_.add(kOutset, ConnId{10}, {}, {});
    links_.use_new_relay(kOutset);
    EXPECT_EQ(sent<wire::Permit>(ConnId{10}).at(0).number, 500U);
    EXPECT_EQ(sent<wire::UseRelay>(kAnn).size(), 1U);
    EXPECT_EQ(sent<wire::UseRelay>(kBob).size(), 1U);
}

TEST_F(LinkMakerTest, RemovedPeerLosesItsLinksAndGetsNoMore) {
    links_.remove(kOutset, kCyd);
    EXPECT_EQ(sent<wire::CloseLink>(kAnn).size(), 1U);
    links_.on_request(kOutset, kAnn, {kCyd});
    EXPECT_EQ(sent<wire::NoLink>(kAnn).at(0).why, "it is not a member of the group");
    links_.check_invariants();
}

}  // namespace
}  // namespace pccl::protocol
