// The choice of a ring from the links and their rates.
#include "protocol/ring_chooser.h"

#include "protocol_linked_peers.h"

namespace pccl::protocol {
namespace {

class RingChooserTest : public LinkedPeersTest {
protected:
    const std::vector<PeerId> all_{kAnn, kBob, kCyd};
    PeerReports reports_;
    RingChooser rings_{links_, reports_, kMostMeshed};
};

TEST_F(RingChooserTest, RingFollowsTheFasterDirection) {
    for (const auto &[from, to] : {std::pair(kAnn, kCyd), std::pair(kCyd, kBob), std::pair(kBob, kAnn)}) {
        links_.set_bandwidth(from, to, 900);
        links_.set_bandwidth(to, from, 800);
    }
    const auto ring = rings_.best_ring(kOutset, all_);
    ASSERT_EQ(ring, (std::vector{kAnn, kCyd, kBob}));
    const RingLayout layout = rings_.layout_of(*ring);
    EXPECT_TRUE(layout.full_mesh);
    EXPECT_TRUE(rings_.is_unchanged(layout, *ring));
    EXPECT_FALSE(rings_.is_unchanged(layout, all_));
}

TEST_F(RingChooserTest, ThreePeersWithABrokenLinkHaveNoRing) {
    report(kAnn, kBob, false);
    EXPECT_FALSE(rings_.best_ring(kOutset, all_));
    EXPECT_FALSE(rings_.layout_of(all_).full_mesh);
}

}  // namespace
}  // namespace pccl::protocol
