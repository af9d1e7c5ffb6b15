// A link's rate is the same with any number of lanes, and only a lasting backlog makes it a limit.
#include "peer/link/rate_meter.h"

#include <gtest/gtest.h>

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;

constexpr Duration kMeterTick = 25ms;

class MeteredLink : public testing::Test {
protected:
    /// The link sends `mbit_per_s` for `time`, on `lanes_at_once` lanes at any moment.
    void send(Duration time, std::uint64_t mbit_per_s, int lanes_at_once, bool has_backlog = false) {
        for (const Time end = now + time; now < end;) {
            now = now + kMeterTick;
            delivered += mbit_per_s * static_cast<std::uint64_t>(kMeterTick.count()) / 8;
            lanes_busy += lanes_at_once * kMeterTick;
            meter.observe(now, delivered, lanes_busy, 1ms);
            meter.observe_backlog(now, has_backlog, 1ms);
        }
    }

    RateMeter meter;
    Time now{1s};
    std::uint64_t delivered = 0;
    Duration lanes_busy{};
};

TEST_F(MeteredLink, RateDoesNotDependOnTheLanes) {
    send(kMeterTick, 0, 0);
    for (const int lanes_at_once : {1, 16, 4}) {
        send(2s, 10, lanes_at_once);
        send(1min, 0, 0);
        EXPECT_NEAR(meter.take(now).value().mbit_per_s, 10, 0.1) << lanes_at_once << " lanes";
    }
}

TEST_F(MeteredLink, OnlyALastingBacklogIsALimit) {
    send(100ms, 100, 1, true);
    send(1s, 100, 1);
    EXPECT_FALSE(meter.take(now).value().is_limit);
    send(300ms, 100, 1, true);
    EXPECT_TRUE(meter.take(now).value().is_limit);
}

}  // namespace
}  // namespace pccl::peer
