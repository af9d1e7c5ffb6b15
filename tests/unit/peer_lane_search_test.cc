// The search for the number of lanes of a short path, on modelled paths.
#include "peer/link/backlog_meter.h"
#include "peer/link/lane_search.h"

#include <gtest/gtest.h>

#include <map>
#include <random>

namespace pccl::peer {
namespace {

/// A path whose card carries as much as `card` connections. The sender supplies as much as `supply` connections carry.
struct LimitedPath {
    double card = 8;
    double supply = 1000;
    double noise = 0;
    std::size_t most = 32;
    std::mt19937 random{7};  // NOLINT(cert-msc32-c,cert-msc51-cpp): the test is repeatable
    LaneSearch search = {};

    /// Returns how many of the measurements had each number of lanes.
    std::map<std::size_t, int> run(int measurements) {
        std::map<std::size_t, int> used;
        for (int i = 0; i < measurements; ++i) {
            const double carried = std::min(card, static_cast<double>(search.lanes()));
            ++used[search.lanes()];
            search.observe({carried * std::uniform_real_distribution(1 - noise, 1 + noise)(random), carried <= supply}, most);
        }
        return used;
    }
};

TEST(LaneSearch, FillsTheCardAtOnceAndThenDropsSpareLanes) {
    LimitedPath path;
    path.run(2);
    EXPECT_GE(path.run(100).begin()->first, 8U);
    path.run(300);
    EXPECT_GT(path.run(1000)[8], 980);
}

TEST(LaneSearch, LanesForWorkersDoNotCountForThePath) {
    LimitedPath path{.supply = 3};
    path.run(100);
    EXPECT_EQ(path.search.lanes_for_path(), 4U);
    path.search.use_at_least(7);
    path.search.use_at_least(15);
    path.run(100);
    EXPECT_EQ(path.search.lanes(), 15U);
    EXPECT_EQ(path.search.lanes_for_path(), 4U);
    path.card = 32;
    path.supply = 1000;
    path.run(100);
    EXPECT_EQ(path.search.lanes_for_path(), 32U);
}

TEST(LaneSearch, KeepsOneLaneWhereMoreGainNothing) {
    LimitedPath path{.card = 1, .noise = 0.08};
    EXPECT_GT(path.run(1000)[1], 985);
}

TEST(LaneSearch, GivesUpLanesThatWonByChance) {
    LimitedPath path{.card = 1, .noise = 0.6};
    EXPECT_GT(path.run(2000)[1], 1700);
}

TEST(LaneSearch, TriesNothingWithoutABacklog) {
    LimitedPath path{.supply = 0.5};
    EXPECT_EQ(path.run(1000)[1], 1000);
}

TEST(LaneSearch, StopsWhenTheLanesAreEnough) {
    LimitedPath path{.supply = 3};
    EXPECT_EQ(path.run(1000).rbegin()->first, 4U);
}

TEST(LaneSearch, StartsFromTheLanesOfTheWorkers) {
    LimitedPath path{.card = 16};
    path.run(1);
    path.search.use_at_least(8);
    path.run(2);
    EXPECT_GE(path.run(100).begin()->first, 16U);
    path.card = 1;
    const auto used = path.run(3000);
    EXPECT_EQ(used.begin()->first, 8U);
    EXPECT_GT(used.at(8), 2000);
}

TEST(LaneSearch, KeepsToItsLimit) {
    LimitedPath path{.card = 100, .most = 14};
    EXPECT_EQ(path.run(1000).rbegin()->first, 14U);
}

TEST(LaneSearch, FollowsAPathThatChanges) {
    LimitedPath path;
    path.run(100);
    for (const int card : {1, 16, 4}) {
        path.card = card;
        path.run(2100);
        EXPECT_GT(path.run(100)[static_cast<std::size_t>(card)], 90) << card;
    }
}

TEST(LaneSearch, NoiseCostsLittleOfTheRate) {
    LimitedPath path{.noise = 0.3};
    double carried = 0;
    for (const auto &[lanes, times] : path.run(2000))
        carried += std::min(8.0, static_cast<double>(lanes)) * times;
    EXPECT_GT(carried / (8 * 2000), 0.95);
}

class Backlog : public testing::Test {
protected:
    Backlog() { meter.restart(2); }

    /// Each of the two lanes takes `frames` frames, and delivers a megabyte.
    std::optional<LaneMeasurement> send(int frames, bool are_queued, Duration busy, Duration receiver_limited = {}) {
        for (int i = 0; i < 2 * frames; ++i)
            meter.count_frame(are_queued);
        lane = {lane.delivered + 1'000'000, lane.busy + busy, lane.receiver_limited + receiver_limited};
        return meter.wants_counters() ? meter.observe({lane, lane}) : std::nullopt;
    }

    static constexpr Duration kTenth = std::chrono::milliseconds(100);
    BacklogMeter meter;
    BacklogMeter::Counters lane;
};

TEST_F(Backlog, SlowStartOfNewLanesIsNotMeasured) {
    EXPECT_FALSE(send(2, true, 9 * kTenth));
    const auto measured = send(4, true, kTenth);
    ASSERT_TRUE(measured);
    EXPECT_DOUBLE_EQ(measured->bytes_per_s, 20e6);
    EXPECT_TRUE(measured->has_backlog);
}

TEST_F(Backlog, ShortCallsAddUpToOneMeasurement) {
    send(2, true, kTenth);
    for (int call = 0; call < 4; ++call)
        EXPECT_FALSE(send(4, true, kTenth / 10));
    EXPECT_DOUBLE_EQ(send(4, true, kTenth / 10).value().bytes_per_s, 200e6);
}

TEST_F(Backlog, IdleLanesAndSlowReceiversAreNoBacklog) {
    send(2, true, kTenth);
    EXPECT_FALSE(send(4, false, kTenth).value().has_backlog);
    EXPECT_FALSE(send(4, true, kTenth, kTenth).value().has_backlog);
}

}  // namespace
}  // namespace pccl::peer
