// The answers to one Freeze.
#include "protocol/group_freeze.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

TEST(GroupFreeze, WaitsForEachRemainingMemberOnce) {
    GroupFreeze freeze(5, kOutset, {kAnn, kBob}, "a link broke");
    EXPECT_EQ(freeze.on_answer(kAnn, {4, {}}), GroupFreeze::Verdict::ignored);
    EXPECT_EQ(freeze.on_answer(kAnn, {5, {}}), GroupFreeze::Verdict::accepted);
    EXPECT_EQ(freeze.on_answer(kAnn, {5, {}}), GroupFreeze::Verdict::ignored);
    EXPECT_EQ(freeze.awaiting(), std::set{kBob});
    freeze.lose_member(kBob, "peer 2 left");
    EXPECT_TRUE(freeze.awaiting().empty());
    EXPECT_EQ(freeze.why(), "a link broke; peer 2 left");
}

TEST(GroupFreeze, RefusesAnswersThatNoViewCouldFollow) {
    GroupFreeze freeze(5, kOutset, {kAnn, kBob}, "");
    EXPECT_EQ(freeze.on_answer(kAnn, {5, {{Tag{2}, 1}, {Tag{1}, 1}}}), GroupFreeze::Verdict::invalid);
    wire::Frozen large{5, {}};
    for (std::uint64_t tag = 0; tag <= wire::kMaxOpsInMessage; ++tag)
        large.calls.push_back({Tag{tag}, 1, wire::CallState::open});
    EXPECT_EQ(freeze.on_answer(kBob, large), GroupFreeze::Verdict::too_many_calls);
}

}  // namespace
}  // namespace pccl::protocol
