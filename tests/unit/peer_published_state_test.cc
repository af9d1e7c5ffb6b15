// The facts that a program's threads see of a membership.
#include "peer/published_state.h"

#include <gtest/gtest.h>

namespace pccl::peer::published_state {
namespace {

protocol::World world_of(std::uint32_t peers) {
    protocol::World world;
    world.global = peers;
    return world;
}

TEST(PublishedState, WorldChangesOnlyWithACall) {
    PublishedState state;
    state.end_call(world_of(3));
    state.begin_epoch(PeerId{1}, ViewNumber{2}, {PeerId{1}, PeerId{2}}, world_of(2));
    EXPECT_FALSE(state.alone());
    EXPECT_EQ(state.world().global, 3U);
    EXPECT_EQ(state.group().members.size(), 2U);

    state.begin_epoch(PeerId{1}, ViewNumber{3}, {PeerId{1}}, world_of(1));
    EXPECT_EQ(state.world().global, 3U);
    EXPECT_TRUE(state.alone());
    EXPECT_EQ(state.world().global, 1U);
}

TEST(PublishedState, FirstReasonOfAnEndIsKept) {
    PublishedState state;
    state.end_call(world_of(0));
    EXPECT_EQ(state.check_connected().error().code, pcclInvalidUsage);
    state.begin_epoch(PeerId{1}, ViewNumber{1}, {PeerId{1}}, world_of(1));
    state.end_call(world_of(1));
    EXPECT_TRUE(state.check_connected());

    state.end_membership({pcclMasterConnectionFailed, "removed"});
    state.end_membership({pcclInternalError, "a later reason"});
    EXPECT_EQ(state.check_connected().error().what, "removed");
    EXPECT_FALSE(state.alone());
    EXPECT_TRUE(state.group().members.empty());

    state.forget_end();
    EXPECT_EQ(state.check_connected().error().code, pcclInvalidUsage);
}

TEST(PublishedState, PhaseKeepsItsBeginning) {
    PublishedState state;
    const Time first{std::chrono::seconds(1)}, later{std::chrono::seconds(2)};
    state.set_progress({"receiving", 1, 9}, first);
    state.set_progress({"receiving", 5, 9}, later);
    EXPECT_EQ(state.progress().done, 5U);
    EXPECT_EQ(state.progress().since, first);
    state.set_progress({"comparing"}, later);
    EXPECT_EQ(state.progress().since, later);
}

}  // namespace
}  // namespace pccl::peer::published_state
