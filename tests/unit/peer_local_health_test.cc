// The health of a connection inside this host, from the times at which its socket was full.
#include "peer/link/local_health.h"

#include <gtest/gtest.h>

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;

class LocalHealthTest : public testing::Test {
protected:
    LocalHealth measured;
    Time now{1s};
    std::uint64_t written = 0;

    /// A quarter of a second in which the socket is full for `full` and takes `bytes`.
    void pass(Duration full, std::uint64_t bytes) {
        if (full > Duration(0)) measured.full(now);
        now = now + full;
        measured.writable(now);
        now = now + (Duration(250ms) - full);
        written += bytes;
        measured.observe(now, written);
    }
    TcpHealth health() const { return measured.health(now, 10us, written); }
};

TEST_F(LocalHealthTest, IdleConnectionIsNotLimited) {
    pass(0ms, 0);
    EXPECT_EQ(health().receiver_limited, Duration(0));
    EXPECT_EQ(health().bytes_per_s, 0u);
    EXPECT_FALSE(health().awaits_ack);
}

TEST_F(LocalHealthTest, FullSocketIsLimitedByItsReceiver) {
    pass(100ms, 1000);
    pass(50ms, 1000);
    EXPECT_EQ(health().receiver_limited, Duration(150ms));
    EXPECT_EQ(health().busy, Duration(150ms));
    EXPECT_EQ(health().buffer_limited, Duration(0));
}

TEST_F(LocalHealthTest, CountsTimeOfSocketThatIsStillFull) {
    measured.full(now);
    now = now + Duration(3s);
    EXPECT_EQ(health().receiver_limited, Duration(3s));
}

TEST_F(LocalHealthTest, RateIsThatOfFullSocket) {
    pass(0ms, 500);
    pass(100ms, 1'000'000);
    EXPECT_EQ(health().bytes_per_s, 4'000'000u);
    pass(0ms, 500);  // there was not enough to send
    EXPECT_EQ(health().bytes_per_s, 4'000'000u);
}

}  // namespace
}  // namespace pccl::peer
