// The search for an overflow, compared with the step that it predicts.
#include "train/compute/outer_rule.h"

#include <bit>
#include <cmath>
#include <cstdint>
#include <limits>
#include <random>
#include <vector>

#include <gtest/gtest.h>

#include "train/settings/config.h"
#include "train/simd/vector.h"
#include "unit/each_target.h"

namespace pccl::train {
namespace {

constexpr std::size_t kElements = 1500;  // more than one block of the search

/// Random signs and fractions. The exponents are below `exponent`, and at most 8 less.
std::vector<float> values(std::mt19937_64 &random, int exponent) {
    std::vector<float> out(kElements);
    for (float &x : out) {
        const float fraction = std::ldexp(static_cast<float>(random() % (1U << 23U)), -23);
        x = std::ldexp((random() % 2 == 0 ? 1.0F : -1.0F) * (1.0F + fraction), exponent - 1 - static_cast<int>(random() % 8));
    }
    return out;
}

/// The first element that is not finite after the step.
std::size_t overflow_of_step(const OuterRule &rule, std::vector<float> p, std::vector<float> v, const std::vector<float> &g,
                             const StepFactors &factors) {
    static_cast<void>(rule.step(p.data(), rule.has_momentum() ? v.data() : nullptr, g.data(), factors, kElements));
    for (std::size_t i = 0; i < kElements; ++i)
        if (!std::isfinite(p[i]) || (rule.has_momentum() && !std::isfinite(v[i]))) return i;
    return kElements;
}

TEST(OuterRule, FindsTheFirstOverflowOfItsStep) {
    std::mt19937_64 random(4);
    std::size_t overflows = 0;
    for (const auto method : {pcclMethodDiLoCo, pcclMethodAsyncDiLoCo, pcclMethodCO2}) {
        for (const auto optimizer : {pcclOuterSgd, pcclOuterHeavyBall, pcclOuterNesterov}) {
            pcclTrainerConfig_t config;
            ASSERT_TRUE(set_defaults(config, method));
            if (method != pcclMethodCO2) config.outer_optimizer = optimizer;
            config.outer_momentum = 0.99F;
            for (const float rate : {0.7F, 1e6F}) {
                config.outer_learning_rate = rate;
                const OuterRule rule(config);
                const StepFactors factors{1.5, rate, 0.99F};
                for (int exponent = 90; exponent <= 128; exponent += 2) {
                    const auto p = values(random, exponent), v = values(random, exponent), g = values(random, exponent);
                    const std::size_t expected = overflow_of_step(rule, p, v, g, factors);
                    EXPECT_EQ(
                        rule.first_overflow(p.data(), rule.has_momentum() ? v.data() : nullptr, g.data(), factors, kElements),
                        expected)
                        << "method " << method << ", optimizer " << optimizer << ", rate " << rate << ", exponent " << exponent;
                    overflows += expected != kElements ? 1 : 0;
                }
            }
        }
    }
    EXPECT_GT(overflows, 50U);
}

TEST(OuterRule, LimitOfMagnitudesIsExact) {
    test::on_every_target(vector_target, [](std::int64_t) {
        for (const std::size_t n : {1U, 7U, 64U, 257U}) {
            const float below = std::nextafter(0x1p96F, 0.0F);
            std::vector<float> x(n, -below);
            EXPECT_TRUE(all_below(x.data(), 0x1p96F, n));
            for (const float large :
                 {0x1p96F, -0x1p96F, std::numeric_limits<float>::infinity(), std::numeric_limits<float>::quiet_NaN()}) {
                for (std::size_t i = 0; i < n; i += 1 + n / 9) {
                    x[i] = large;
                    EXPECT_FALSE(all_below(x.data(), 0x1p96F, n)) << large << " at " << i << " of " << n;
                    x[i] = below;
                }
            }
        }
    });
}

}  // namespace
}  // namespace pccl::train
