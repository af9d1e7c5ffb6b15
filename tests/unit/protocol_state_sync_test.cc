// The pulls of a synchronization of shared state.
#include "protocol/state_sync.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

/// The first peer holds the only tensor, and the other two lack it.
class StateSyncTest : public testing::Test {
protected:
    StateSyncTest() {
        Election election;
        election.revision = 4;
        election.holders = {{kAnn, {true}}};
        election.receivers = {{kBob, true, {wire::PullTensor{}}}, {kCyd, false, {wire::PullTensor{}}}};
        sync_.begin(1, election, {}, 1);
    }
    void link(PeerId a, PeerId b) {
        const std::uint32_t attempt = links_.open(a, b, a).number;
        links_.report(kOutset, a, {b, attempt, true, 0, ""});
        links_.report(kOutset, b, {a, attempt, true, 0, ""});
    }

    LinkBook links_;
    StateSync sync_;
};

TEST_F(StateSyncTest, ReceiverThatIsDoneServesItsNeighbour) {
    link(kAnn, kBob);
    link(kBob, kCyd);
    const auto first = sync_.plan_wave(kOutset, links_);
    ASSERT_EQ(first.size(), 1U);
    EXPECT_EQ(first[0].receiver, kBob);
    const auto second = sync_.end_pull(kOutset, links_, kBob, true);
    EXPECT_EQ(second.at(0).pull.at(0).sources, std::vector{kBob});
    EXPECT_FALSE(sync_.has_all_pulled());
    sync_.end_pull(kOutset, links_, kCyd, true);
    EXPECT_TRUE(sync_.has_all_pulled());
    sync_.commit({kAnn, kBob, kCyd}, {});
    EXPECT_EQ(sync_.history().revision, 4U);
    EXPECT_FALSE(sync_.ballot_of(kBob, {}).tainted);
}

TEST_F(StateSyncTest, ReceiverWithoutALinkAsksForOneOnce) {
    links_.open(kAnn, kBob, kAnn);
    EXPECT_TRUE(sync_.plan_wave(kOutset, links_).empty());
    const StateSync::MissingLinks missing = sync_.missing_links(links_);
    EXPECT_TRUE(missing.is_any_dialing);
    EXPECT_EQ(missing.to_open, (std::vector<std::pair<PeerId, PeerId>>{{kCyd, kAnn}}));
}

TEST_F(StateSyncTest, InterruptedPullInPlaceLeavesATaint) {
    sync_.lose_member(kAnn);
    EXPECT_FALSE(sync_.is_pulling());
    EXPECT_TRUE(sync_.ballot_of(kBob, {}).tainted);
    EXPECT_FALSE(sync_.ballot_of(kCyd, {}).tainted);
}

}  // namespace
}  // namespace pccl::protocol
