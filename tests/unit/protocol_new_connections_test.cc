// Connections that have not sent Hello or Resume.
#include "protocol/new_connections.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

class NewConnectionsTest : public MasterPartTest {
protected:
    NewConnectionsTest() { connections_.add(conn_, {}, kOutset); }

    const ConnId conn_{10};
    NewConnections connections_{outbox_};
};

TEST_F(NewConnectionsTest, PostponedHelloHasALaterDeadline) {
    connections_.postpone(conn_, {}, kOutset + 5s);
    EXPECT_EQ(connections_.next_deadline(), kOutset + 5s);
    connections_.refuse_overdue(kOutset + 4s);
    EXPECT_FALSE(was_closed(conn_));
    connections_.refuse_overdue(kOutset + 5s);
    EXPECT_EQ(sent<wire::Removed>(conn_).at(0).why, "no Hello in time");
    EXPECT_FALSE(connections_.next_deadline());
}

TEST_F(NewConnectionsTest, FloodOfRefusalsIsCountedInTheLog) {
    for (std::uint64_t number = 11; number < 30; ++number)
        connections_.add(ConnId{number}, {}, kOutset);
    connections_.refuse_overdue(kOutset);
    EXPECT_EQ(logged("connection refused"), 5);
    connections_.refuse_overdue(kOutset + 1min);
    EXPECT_EQ(logged("15 more connections"), 1);
}

TEST_F(NewConnectionsTest, RefusalIsRepeatedOnlyForTheRightSecret) {
    connections_.remember_refusal(PeerId{7}, Secret{1}, "too slow");
    EXPECT_FALSE(connections_.refuse_again(kOutset, conn_, PeerId{7}, Secret{2}));
    EXPECT_TRUE(connections_.refuse_again(kOutset, conn_, PeerId{7}, Secret{1}));
    EXPECT_EQ(sent<wire::Removed>(conn_).at(0).why, "too slow");
}

}  // namespace
}  // namespace pccl::protocol
