// The verdict on what limits a transfer.
#include "common/bottleneck.h"

#include <gtest/gtest.h>

namespace pccl::tools {
namespace {

Limit limit_of(double thread, double sending, double held, bool short_path) {
    return Load{thread, thread, thread / 8, sending, held, true, short_path}.limit();
}

TEST(Bottleneck, FullThreadIsTheLimitUnlessItOnlyWaitsForAShortPath) {
    EXPECT_EQ(limit_of(0.95, 1.0, 0.0, false), Limit::processor);
    EXPECT_EQ(limit_of(0.95, 0.3, 0.1, true), Limit::processor);
    EXPECT_EQ(limit_of(0.95, 0.95, 0.0, true), Limit::path);
}

TEST(Bottleneck, IdleThreadsWaitForBuffersOrThePath) {
    EXPECT_EQ(limit_of(0.1, 1.0, 0.8, false), Limit::buffers);
    EXPECT_EQ(limit_of(0.1, 1.0, 0.05, false), Limit::path);
}

TEST(Bottleneck, ProcessWithoutConnectionsIsLimitedByItsProcessor) {
    const LoadMeter meter;
    EXPECT_EQ(meter.read().limit(), Limit::processor);
}

}  // namespace
}  // namespace pccl::tools
