// The heirs of a state, and the wait for those that are lost.
#include "protocol/lineages.h"

#include "protocol_trained_peers.h"

namespace pccl::protocol {
namespace {

class LineagesTest : public TrainedPeersTest {
protected:
    bool is_awaited(Time now) {
        lineages_.expire(now);
        return !lineages_.awaited_text(now, kTheGroup).empty();
    }
};

TEST_F(LineagesTest, WaitForALostHeirDependsOnItsLoss) {
    EXPECT_EQ(founded_at_, 40U);
    lineages_.lose(kOutset, kAnn, Loss::brief, false);
    EXPECT_FALSE(is_awaited(kOutset)) << "a member still has the state";
    lineages_.lose(kOutset, kBob, Loss::for_good, false);
    EXPECT_TRUE(is_awaited(kOutset + 2s));
    EXPECT_FALSE(is_awaited(kOutset + 3s));
}

TEST_F(LineagesTest, HeirWhosePortIsTakenIsNotAwaited) {
    lineages_.lose(kOutset, kAnn, Loss::cut_off, false);
    lineages_.lose(kOutset, kBob, Loss::cut_off, false);
    const wire::OfferState fresh;
    EXPECT_TRUE(lineages_.drop_ended(kTheGroup, {{kCyd, &fresh}}, [](const Heir &heir) { return heir.port == 1001; }));
    EXPECT_NE(lineages_.awaited_text(kOutset, kTheGroup).find("(peer 2; run id 0000123)"), std::string::npos);
}

TEST_F(LineagesTest, RestartedMasterAwaitsHeirsThatAreNoMembers) {
    Record record;
    lineages_.add_to(record);
    record.members.emplace_back().id = kAnn;
    Lineages restored(options_, outbox_);
    restored.restore(record);
    EXPECT_TRUE(restored.is_heir(kAnn));
    EXPECT_EQ(restored.memory().absentees.all().at(0).heir.id, kBob);
}

}  // namespace
}  // namespace pccl::protocol
