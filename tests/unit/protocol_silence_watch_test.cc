// The limits for the silence of peers.
#include "protocol/silence_watch.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

class SilenceWatchTest : public MasterPartTest {
protected:
    void connect(PeerId id, const wire::FixedGroup &fixed = {}) {
        watch_.add(id);
        watch_.on_connection(kOutset, id, fixed);
    }

    SilenceWatch watch_{options_};
};

TEST_F(SilenceWatchTest, EachPeerIsLostAtItsOwnLimit) {
    connect(kAnn);
    connect(kBob, {2, 3000});
    ASSERT_TRUE(watch_.take_heartbeat(kOutset));
    EXPECT_TRUE(watch_.find_silent(kOutset).empty());
    EXPECT_EQ(watch_.next_look(), kOutset + 3s);
    EXPECT_EQ(watch_.find_silent(kOutset + 3s), std::vector{kBob});
}

TEST_F(SilenceWatchTest, StopOfTheMasterExtendsTheWaitForAReturn) {
    connect(kAnn);
    watch_.await_return(kOutset, kAnn);
    watch_.excuse(kOutset + 20s, 20s);
    EXPECT_TRUE(watch_.find_silent(kOutset + 25s).empty());
    EXPECT_EQ(watch_.find_silent(kOutset + 26s), std::vector{kAnn});
}

TEST_F(SilenceWatchTest, LateHeartbeatsRaiseTheLimitOnlyInALargeRun) {
    for (std::uint64_t id = 1; id <= kLargeRun + 1; ++id)
        connect(PeerId{id});
    watch_.on_heartbeat(kOutset, kAnn, {});
    watch_.on_heartbeat(kOutset + 5s, kAnn, {});
    EXPECT_EQ(watch_.limit_of(kBob), options_.heartbeat_timeout + 250ms);
    watch_.remove(kCyd);
    EXPECT_EQ(watch_.limit_of(kBob), options_.heartbeat_timeout);
}

}  // namespace
}  // namespace pccl::protocol
