// The log lines and notices about members that delay others.
#include "protocol/delay_watch.h"

#include "protocol/status/blocked.h"
#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

/// Two members have waited in pcclUpdateTopology since the outset, and the third one has not called it.
class DelayWatchTest : public MasterPartTest {
protected:
    DelayWatchTest() {
        for (const PeerId id : {kAnn, kBob, kCyd}) {
            calls_.add(id, kTheGroup, wire::Call::none, kOutset);
            if (id != kCyd) calls_.vote(kOutset, id, wire::Call::update_topology, 1);
        }
    }

    std::vector<Finding> inspect(Time now) {
        RunSnapshot run{links_, calls_, reports_, watch_.diagnosis(), now, {}};
        for (const PeerId id : {kAnn, kBob, kCyd}) {
            run.peers[id] = {id, kTheGroup, 0, {}, kOutset, now, RunSnapshot::Stage::member, {}};
            run.groups[kTheGroup].ring.push_back(id);
        }
        run.blocked = blocked_calls(run, now);
        return watch_.inspect(run);
    }

    LinkBook links_;
    CallBoard calls_;
    PeerReports reports_;
    DelayWatch watch_{options_, outbox_};
};

TEST_F(DelayWatchTest, StragglerIsAnnouncedOnceAndStays) {
    inspect(kOutset + 9s);
    EXPECT_TRUE(effects_.empty());
    EXPECT_TRUE(inspect(kOutset + 11s).empty());
    EXPECT_TRUE(inspect(kOutset + 12s).empty());
    EXPECT_EQ(logged("holds the others up"), 1);
    EXPECT_EQ(sent<wire::Notice>(kAnn).size(), 1U);
}

TEST_F(DelayWatchTest, StragglerIsReturnedForRemovalAfterTheLimit) {
    options_.remove_stragglers_after = 20s;
    EXPECT_TRUE(inspect(kOutset + 19s).empty());
    EXPECT_EQ(inspect(kOutset + 20s).at(0).who, kCyd);
}

}  // namespace
}  // namespace pccl::protocol
