// The pauses before a change of a view that nothing forces.
#include "protocol/view_changes.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

class ViewChangesTest : public MasterPartTest {
protected:
    bool pursue(Time now, bool is_busy = false) {
        return changes_.take_due(now) && changes_.pursue(now, kTheGroup, is_busy, 1s, [] { return true; });
    }
    bool answer(PeerId from, std::uint64_t begun, bool is_idle) {
        return changes_.on_answer(kOutset, kTheGroup, from, {7, begun, is_idle}, false);
    }

    ViewChanges changes_{outbox_};
};

TEST_F(ViewChangesTest, GroupIsFrozenWhenAllMembersAreIdle) {
    changes_.renew_link(kOutset, kTheGroup, {kAnn, kBob});
    ASSERT_TRUE(pursue(kOutset));
    changes_.begin_pause(kOutset, kTheGroup, 7, {kAnn, kBob});
    EXPECT_FALSE(answer(kAnn, 5, true));
    EXPECT_FALSE(answer(kBob, 5, false));
    EXPECT_TRUE(answer(kBob, 5, true));
    EXPECT_EQ(changes_.take_links(kTheGroup).size(), 1U);
}

TEST_F(ViewChangesTest, MembersWithDifferentOperationsContinue) {
    changes_.renew_link(kOutset, kTheGroup, {kAnn, kBob});
    ASSERT_TRUE(pursue(kOutset));
    changes_.begin_pause(kOutset, kTheGroup, 7, {kAnn, kBob});
    EXPECT_FALSE(answer(kAnn, 5, true));
    EXPECT_FALSE(answer(kBob, 6, true));
    EXPECT_EQ(sent<wire::Pause>(kAnn).back().pause, 0U);
    EXPECT_FALSE(pursue(kOutset + 49ms));
    EXPECT_TRUE(pursue(kOutset + 50ms));
}

TEST_F(ViewChangesTest, NewRatesWaitForTheRestAndForABusyGroup) {
    changes_.rest(kOutset, kTheGroup, false);
    changes_.note_rates(kTheGroup, kOutset);
    EXPECT_FALSE(pursue(kOutset));
    EXPECT_EQ(changes_.due(), kOutset + 1s);
    EXPECT_FALSE(pursue(kOutset + 1s, true));
    EXPECT_TRUE(pursue(kOutset + 2s));
}

}  // namespace
}  // namespace pccl::protocol
