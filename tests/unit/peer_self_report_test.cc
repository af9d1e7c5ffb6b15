// The report of a peer about itself.
#include <limits>

#include <gtest/gtest.h>

#include "peer/control/self_report.h"

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;

Time at(Duration since) { return Time{1h + since}; }

TEST(SelfReport, FirstReportNamesThePeer) {
    SelfReport report("alpha", "2.0.0");
    const auto first = report.take(at(0s));
    ASSERT_TRUE(first);
    EXPECT_EQ(first->name, "alpha");
    EXPECT_EQ(first->version, "2.0.0");
    EXPECT_FALSE(first->host.empty());
    EXPECT_EQ(SelfReport("", "").take(at(0s))->name, first->host);
}

TEST(SelfReport, NothingIsSentUntilSomethingChanges) {
    SelfReport report("", "");
    ASSERT_TRUE(report.take(at(0s)));
    EXPECT_FALSE(report.take(at(2s)));
    report.moved(5, 6);
    EXPECT_FALSE(report.take(at(2500ms))) << "at most once a second";
    const auto next = report.take(at(4s));
    ASSERT_TRUE(next);
    EXPECT_EQ(next->sent, 5u);
    EXPECT_EQ(next->received, 6u);
    report.send_again();
    EXPECT_TRUE(report.take(at(4s))) << "a restarted master knows nothing";
}

TEST(SelfReport, IncludesBytesOfOperationsInFlight) {
    SelfReport report("", "");
    report.moved(100, 200);
    report.operation_began(at(0s));
    EXPECT_EQ(report.take(at(0s), {5, 6})->sent, 105u);
    EXPECT_EQ(report.take(at(1s), {50, 60})->received, 260u);
    report.operation_ended(at(2s), at(0s), true);
    report.moved(70, 80);
    EXPECT_EQ(report.take(at(2s))->sent, 170u);
}

TEST(SelfReport, CountsOperationsAndTheirTime) {
    SelfReport report("", "");
    report.operation_began(at(0s));
    report.operation_began(at(1ms));
    report.operation_ended(at(3ms), at(1ms), true);
    report.operation_ended(at(10ms), at(0s), false);
    report.operation_began(at(20ms));
    const auto sent = report.take(at(25ms));
    ASSERT_TRUE(sent);
    EXPECT_EQ(sent->operations, 1u);
    EXPECT_EQ(sent->duration_us, 2000u);
    EXPECT_EQ(sent->communicating_us, 15000u) << "two that overlap, and one in flight";
    EXPECT_EQ(sent->durations[wire::bucket_of(2000)], 1u);
}

TEST(SelfReport, PublishedValuesReplaceOneAnother) {
    SelfReport report("", "");
    EXPECT_TRUE(report.publish("loss", 2));
    EXPECT_TRUE(report.publish("loss", 1));
    const auto sent = report.take(at(0s));
    ASSERT_EQ(sent->published.size(), 1u);
    EXPECT_EQ(sent->published[0].value, 1);
    EXPECT_FALSE(report.publish("", 1));
    EXPECT_FALSE(report.publish(std::string(wire::kMaxLabel + 1, 'x'), 1));
    for (std::size_t i = 1; i < wire::kMaxPublished; ++i)
        EXPECT_TRUE(report.publish(std::to_string(i), 1));
    EXPECT_FALSE(report.publish("one more", 1));
    EXPECT_TRUE(report.publish("loss", 3));
}

TEST(SelfReport, BucketsGrowByFour) {
    EXPECT_EQ(wire::bucket_of(0), 0u);
    EXPECT_EQ(wire::bucket_of(1000), 0u);
    EXPECT_EQ(wire::bucket_of(1001), 1u);
    EXPECT_EQ(wire::bucket_of(std::numeric_limits<std::uint64_t>::max()), wire::kDurationBuckets - 1);
}

}  // namespace
}  // namespace pccl::peer
