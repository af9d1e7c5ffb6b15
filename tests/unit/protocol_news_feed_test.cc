// The news that trainers get unasked.
#include "protocol/news_feed.h"

#include "protocol_trained_peers.h"

namespace pccl::protocol {
namespace {

class NewsFeedTest : public TrainedPeersTest {
protected:
    std::vector<NewsFeed::Reader> readers_{{kAnn, kTheGroup, true}, {kBob, kTheGroup, true}};
    NewsFeed feed_{lineages_, outbox_};
};

TEST_F(NewsFeedTest, NewsAreSentOnlyWhenTheyChange) {
    feed_.publish(kOutset, readers_, false, false);
    feed_.publish(kOutset + 1s, readers_, false, false);
    EXPECT_EQ(sent<wire::News>(kAnn).size(), 1U);
    feed_.add_receipt(kAnn);
    feed_.publish(kOutset + 2s, readers_, false, false);
    EXPECT_EQ(sent<wire::News>(kAnn).size(), 2U);
    EXPECT_EQ(sent<wire::News>(kBob).size(), 1U);
}

TEST_F(NewsFeedTest, NoYesBeforeAllHaveSeenTheEndOfTheQuiet) {
    feed_.publish(kOutset, readers_, false, false);
    EXPECT_FALSE(feed_.may_answer_yes());
    readers_.push_back({kCyd, kTheGroup, false});
    feed_.publish(kOutset, readers_, true, false);
    EXPECT_TRUE(feed_.on_seen(kAnn));
    EXPECT_FALSE(feed_.on_seen(kAnn));
    EXPECT_FALSE(feed_.may_answer_yes());
    EXPECT_TRUE(feed_.on_seen(kBob));
    EXPECT_TRUE(feed_.may_answer_yes());
}

}  // namespace
}  // namespace pccl::protocol
