// A peer behind a router whose connection to the master is lost.
#include "unit/protocol_peer.h"

namespace pccl::protocol {
namespace {

class PeerBehindRouter : public PeerTest {
protected:
    PeerBehindRouter() {
        step(Connect{CallId{next_call_++}});
        step(MasterUp{});
        receive(welcome(false));
        view(1);
        receive(wire::CallDone{wire::Call::connect, 0, pcclSuccess, 1, ""});
    }
    static wire::Welcome welcome(bool continued) {
        wire::Welcome made;
        made.you = PeerId{1};
        made.resumable = made.keeps = true;
        made.continued = continued;
        return made;
    }
    void dial_again() {
        step(MasterDown{"reset"});
        now_ = now_ + 300ms;
        step(PeerTick{});
        step(MasterUp{});
    }
};

TEST_F(PeerBehindRouter, StaysPausedWhileOthersMayBeFrozen) {
    receive(wire::Pause{4});
    reduce(5);
    dial_again();
    receive(welcome(true));
    receive(wire::Freeze{5, "new paths"});
    EXPECT_TRUE(effects<StartOp>().empty());
    view(2);
    EXPECT_EQ(effects<StartOp>().size(), 1U);
}

TEST_F(PeerBehindRouter, PauseEndsAtARestartedMaster) {
    receive(wire::Pause{4});
    reduce(5);
    dial_again();
    receive(welcome(false));
    EXPECT_EQ(effects<StartOp>().size(), 1U);
}

TEST_F(PeerBehindRouter, AcknowledgesNothingBeforeItKnowsTheMaster) {
    dial_again();
    now_ = now_ + 1s;
    step(PeerTick{});
    ASSERT_FALSE(sent<wire::Heartbeat>().empty());
    EXPECT_EQ(sent<wire::Heartbeat>().back().received, 0U);
}

}  // namespace
}  // namespace pccl::protocol
