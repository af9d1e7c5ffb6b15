// The control connections of the master to its peers.
#include "protocol/outbox.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

using OutboxTest = MasterPartTest;

TEST_F(OutboxTest, PeerWithoutConnectionGetsNothing) {
    outbox_.detach(kAnn);
    outbox_.send(kAnn, wire::Notice{"lost"});
    EXPECT_TRUE(effects_.empty());
    EXPECT_FALSE(outbox_.is_reachable(kAnn));
    EXPECT_FALSE(outbox_.peer_at(ConnId{1}));
}

TEST_F(OutboxTest, ReplayKeepsMessagesForTheNextConnection) {
    outbox_.replay_of(kAnn).emplace();
    outbox_.hang_up(kAnn, "it came back");
    EXPECT_TRUE(was_closed(ConnId{1}));
    EXPECT_TRUE(outbox_.is_reachable(kAnn));
    outbox_.send(kAnn, wire::Notice{"kept"});
    outbox_.attach(kAnn, ConnId{9});
    outbox_.repeat_unacknowledged(kAnn);
    EXPECT_EQ(sent<wire::Notice>(ConnId{9}).size(), 1U);
    EXPECT_TRUE(sent<wire::Notice>(ConnId{1}).empty());
    outbox_.check_invariants();
}

TEST_F(OutboxTest, RemovedPeerGetsTheReason) {
    outbox_.remove(kBob, pcclInvalidUsage, "a mistake");
    EXPECT_EQ(sent<wire::Removed>(kBob).at(0).why, "a mistake");
    EXPECT_TRUE(was_closed(ConnId{2}));
    EXPECT_FALSE(outbox_.is_reachable(kBob));
}

}  // namespace
}  // namespace pccl::protocol
