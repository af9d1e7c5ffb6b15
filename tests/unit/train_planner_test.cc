// The planner of pcclMethodAutoDiLoCo, on modelled fleets.
#include "train/schedule/planner.h"

#include <random>

#include <gmock/gmock.h>

#include "train/fixed/loss_of_defaults.h"

namespace pccl::train {
namespace {

/// `fleet.average_s` is the time with 4 bits.
Plan settled(SyncMeasures fleet, Plan plan = {}, int syncs = 40) {
    const double bit_s = fleet.average_s / 4;
    for (; syncs != 0; --syncs) {
        ++plan.syncs;
        fleet.step = plan.step + plan.interval;
        fleet.average_s = bit_s * static_cast<double>(plan.bits);
        plan = plan.after(fleet);
    }
    return plan;
}

SyncMeasures four_with(double average_s, std::uint64_t run_steps = 1000, double cost = 0.01) {
    return {.run_steps = run_steps, .members = 4, .step_s = 1.0, .average_s = average_s, .cost = cost};
}

TEST(Planner, FollowsThePathInBothDirections) {
    Plan plan;
    for (const auto &[average_s, steps, bits] :
         {std::tuple(0.1, 2U, 8U), {1.2, 2, 4}, {2.9, 3, 4}, {9.0, 5, 2}, {2.9, 3, 4}, {0.1, 2, 8}}) {
        plan = settled(four_with(average_s), plan);
        EXPECT_EQ(plan.interval, steps) << average_s;
        EXPECT_EQ(plan.bits, bits) << average_s;
    }
}

TEST(Planner, LongRunBeginsWithShortRoundsAndKeepsFourBits) {
    EXPECT_EQ(settled(four_with(0.1, 1'000'000), {}, 4).interval, 1U);
    EXPECT_EQ(settled(four_with(9.0, 1'000'000)).bits, 4U);
    EXPECT_EQ(settled(four_with(0.1, 60)).interval, 1U);
}

TEST(Planner, ArithmeticBlocksAProgramForLessThanFivePercent) {
    const Plan plan = settled(four_with(0.5, 1000, 0.3));
    EXPECT_LT(0.3 / static_cast<double>(plan.interval), 0.05);
    EXPECT_THAT(plan.words(1 << 20), testing::HasSubstr("shorter rounds would block"));
}

TEST(Planner, OneStallChangesLittle) {
    const Plan before = settled(four_with(1.2)), after = settled(four_with(600.0), before, 1);
    EXPECT_EQ(after.interval, before.interval);
    EXPECT_FALSE(settled(four_with(1.2), after).differs_much(before));
}

TEST(Planner, OnlyAMinorityThatSlowsTheRunLeaves) {
    const LinkMeasures one{1, 10.0, 1.0, 1.0, 4.0}, half{2, 10.0, 1.0, 2.0, 2.0};
    const Plan brief = settled(four_with(30.0)), lengthy = settled(four_with(30.0, 1'000'000));
    EXPECT_TRUE(brief.needs_probe() && brief.is_better_without(one));
    EXPECT_FALSE(brief.is_better_without(half) || brief.is_better_without({}));
    EXPECT_FALSE(lengthy.needs_probe() || lengthy.is_better_without(one));
}

TEST(Planner, AnyMeasuresGiveAUsablePlan) {
    std::mt19937_64 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): the test is repeatable
    const auto any = [&] { return random() % 4 == 0 ? 0.0 : std::ldexp(1.0, static_cast<int>(random() % 80) - 40); };
    Plan plan;
    for (; plan.syncs < 20'000; ++plan.syncs) {
        plan = plan.after({random() >> (1 + random() % 63), random() >> random() % 64, 1 + plan.syncs / 50 % 5, any(), any(),
                           any(), random() % 2 == 0});
        ASSERT_TRUE(plan.interval >= 1 && plan.interval <= 1U << 20U && plan.next_sync_at > plan.step);
        ASSERT_TRUE(std::isfinite(plan.round() + plan.overlap()) && (plan.bits == 2 || plan.bits == 4 || plan.bits == 8));
    }
}

TEST(Planner, SettingsThatItChoosesAreRefused) {
    pcclTrainerConfig_t config, read;
    set_defaults(config, pcclMethodAutoDiLoCo);
    EXPECT_TRUE(read_config(&config, read));
    config.sync_every = 25;
    EXPECT_THAT(read_config(&config, read).what(), testing::HasSubstr("chooses `sync_every` itself"));
}

TEST(LossOfDefaults, IsToldOnceAndOnlyToDefaultRounds) {
    const auto lines = [](std::uint32_t every, double blocked_s, std::uint64_t run_steps) {
        pcclTrainerConfig_t config;
        set_defaults(config, pcclMethodDiLoCo);
        config.sync_every = every;
        LossOfDefaults loss(config);
        std::vector<std::string> out(10);
        for (unsigned i = 0; i < out.size(); ++i)
            out[i] = loss.after_average(Clock::Time(std::chrono::seconds(10 * i)), blocked_s * i, run_steps);
        std::erase(out, "");
        return out;
    };
    EXPECT_THAT(lines(100, 3.0, 0), testing::ElementsAre(testing::ContainsRegex("30 % of its time.*AutoDiLoCo")));
    EXPECT_THAT(lines(100, 0.0, 300), testing::ElementsAre(testing::HasSubstr("run of 300 steps")));
    EXPECT_TRUE(lines(100, 0.5, 5000).empty() && lines(50, 3.0, 300).empty());
}

}  // namespace
}  // namespace pccl::train
