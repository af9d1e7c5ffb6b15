// The bound of stable learning rates, compared with the recurrence that it comes from.
#include "train/settings/stability.h"

#include <cmath>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace pccl::train {
namespace {

/// Whether an error of 1 has shrunk after many steps of the recurrence.
bool shrinks(pcclOuterOptimizer_t optimizer, double rate, double momentum, double fresh) {
    double y = 1.0, before = 1.0, v = 0.0;
    for (int i = 0; i < 20'000; ++i) {
        const double g = fresh * y + (1.0 - fresh) * before;
        v = momentum * v + g;
        before = y;
        y -= rate * (optimizer == pcclOuterSgd ? g : optimizer == pcclOuterHeavyBall ? v : g + momentum * v);
        if (std::abs(y) > 1e100) return false;
    }
    return std::abs(y) < 0.5;
}

TEST(Stability, BoundMatchesTheRecurrence) {
    for (const auto optimizer : {pcclOuterSgd, pcclOuterHeavyBall, pcclOuterNesterov}) {
        for (const double momentum : {0.0, 0.5, 0.9}) {
            for (const double fresh : {1.0, 0.5, 0.25, 0.125, 0.0}) {
                const double u = optimizer == pcclOuterSgd ? 0.0 : momentum;
                const double rate = largest_stable_rate(optimizer, u, fresh);
                EXPECT_TRUE(shrinks(optimizer, 0.99 * rate, u, fresh)) << optimizer << " " << u << " " << fresh;
                EXPECT_FALSE(shrinks(optimizer, 1.01 * rate, u, fresh)) << optimizer << " " << u << " " << fresh;
            }
        }
    }
}

TEST(Stability, HasTheDocumentedValues) {
    EXPECT_NEAR(largest_stable_rate(pcclOuterNesterov, 0.9, 1.0), 1.357, 0.001);
    EXPECT_NEAR(largest_stable_rate(pcclOuterNesterov, 0.9, 0.0), 0.253, 0.001);
    EXPECT_NEAR(largest_stable_rate(pcclOuterHeavyBall, 0.9, 0.0), 0.100, 0.001);
    EXPECT_NEAR(largest_stable_rate(pcclOuterNesterov, 0.9, 0.25), 0.42, 0.005);
    EXPECT_NEAR(largest_stable_rate(pcclOuterSgd, 0.0, 0.0), 1.0, 0.001);
}

}  // namespace
}  // namespace pccl::train
