// Which newcomers can be admitted.
#include "protocol/readiness.h"

#include "protocol_linked_peers.h"

namespace pccl::protocol {
namespace {

/// The links of all three peers are up, and only the first one counts as a member.
class ReadinessTest : public LinkedPeersTest {
protected:
    std::vector<Readiness::Candidate> peers_{{kAnn, kTheGroup, true}, {kBob, kTheGroup}, {kCyd, kTheGroup}};
    Islands islands_;
    Readiness readiness_{links_.book(), islands_, kMostMeshed};
};

TEST_F(ReadinessTest, NewcomerThatCatchesUpFitsButIsNotReady) {
    peers_[2].is_catching_up = true;
    EXPECT_TRUE(readiness_.refresh(kOutset, peers_));
    EXPECT_TRUE(readiness_.is_ready(kBob));
    EXPECT_TRUE(readiness_.fits(kCyd));
    EXPECT_FALSE(readiness_.is_ready(kCyd));
    EXPECT_FALSE(readiness_.refresh(kOutset, peers_));
}

TEST_F(ReadinessTest, PeerOfAnIncompleteIslandIsNotReady) {
    islands_.add(kBob, kTheGroup, 5, 2);
    readiness_.refresh(kOutset, peers_);
    EXPECT_FALSE(readiness_.is_ready(kBob));
    EXPECT_TRUE(readiness_.is_ready(kCyd));
}

TEST_F(ReadinessTest, OnlyALargeRunPostponesTheLook) {
    EXPECT_FALSE(readiness_.postpone(kOutset, kLargeRun));
    EXPECT_TRUE(readiness_.postpone(kOutset, kLargeRun + 1));
    EXPECT_TRUE(readiness_.postpone(kOutset + 10ms, kLargeRun + 1));
    EXPECT_EQ(readiness_.due(), kOutset + 50ms);
}

}  // namespace
}  // namespace pccl::protocol
