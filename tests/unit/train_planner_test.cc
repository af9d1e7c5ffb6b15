// The planner of pcclMethodAutoDiLoCo, on modelled fleets.
#include "train/schedule/planner.h"

#include <random>

#include <gmock/gmock.h>

#include "train/methods/fixed/loss_of_defaults.h"

namespace pccl::train {
namespace {

/// `fleet.average_s` is the time for the bytes with 4 bits.
Plan settled(SyncMeasures fleet, Plan plan = {}, int syncs = 40, double delay_s = 0.0) {
    const double bit_s = fleet.average_s / 4.25;
    for (; syncs != 0; --syncs) {
        ++plan.syncs;
        fleet.step = plan.step + plan.interval;
        const double bits = plan.bits_for(fleet.elements, fleet.members) + 0.25;
        fleet.average_s = delay_s + bit_s * bits;
        fleet.sent_bytes = static_cast<double>(fleet.elements) * bits / 4;
        plan = plan.after(fleet);
        if (plan.needs_delay()) plan.delay_s = delay_s;
    }
    return plan;
}

SyncMeasures four_with(double average_s, std::uint64_t run_steps = 1000, double cost = 0.01) {
    return {.run_steps = run_steps, .members = 4, .step_s = 1.0, .average_s = average_s, .cost = cost, .elements = 30'000};
}

TEST(Planner, FollowsThePathInBothDirections) {
    Plan plan;
    for (const auto &[average_s, steps, bits] :
         {std::tuple(0.1, 2U, 8U), {1.2, 2, 4}, {2.2, 3, 4}, {9.0, 5, 2}, {2.2, 3, 4}, {0.1, 2, 8}}) {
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

TEST(Planner, CheapSyncsGiveShortRoundsAndCostLessThanAPercent) {
    SyncMeasures fleet = four_with(0.5, 5000, 0.01);
    fleet.elements = 250'000'000;
    const Plan plan = settled(fleet);
    EXPECT_LE(kSyncsPerRound * plan.interval, 32U);
    EXPECT_LT(0.01 / static_cast<double>(plan.interval), 0.01);
}

TEST(Planner, ArithmeticInTheBackgroundCountsInTheOverlap) {
    SyncMeasures fleet = four_with(1.2);
    const Plan without = settled(fleet);
    fleet.arithmetic_s = 3.0;
    const Plan plan = settled(fleet);
    EXPECT_EQ(plan.overlap(), without.overlap() + 3.0);
    EXPECT_EQ(plan.interval, 5U);
    EXPECT_EQ(plan.bits, without.bits);
}

TEST(Planner, LoneMemberLosesAboutAPercentToCostlySyncs) {
    SyncMeasures alone = four_with(0.0, 20'000, 2.0);
    alone.members = 1;
    EXPECT_LT(2.0 / static_cast<double>(settled(alone, {}, 80).interval), 0.011);
}

TEST(Planner, OneStallChangesLittle) {
    const Plan before = settled(four_with(1.2)), after = settled(four_with(600.0), before, 1);
    EXPECT_EQ(after.interval, before.interval);
    EXPECT_FALSE(settled(four_with(1.2), after).differs_much(before));
}

std::vector<ProbedLink> links_of(std::initializer_list<std::pair<std::size_t, double>> counts_and_times) {
    std::vector<ProbedLink> links;
    for (const auto &[count, time_s] : counts_and_times)
        links.resize(links.size() + count, {time_s, 1.0});
    return links;
}

TEST(Planner, ChoiceOfMachinesIgnoresTheirOrderAndGainsFromEach) {
    for (unsigned seed = 0; seed < 200; ++seed) {
        std::mt19937 random(seed);
        Plan plan = settled(four_with(1.0, 300 + random() % 5000));
        plan.bits = 4;
        std::vector<ProbedLink> links(2, {0.1});
        for (double best = 1.0; links.size() < 12;) {
            links.push_back({0.1 * std::pow(3.1, random() % 7), 1.0 / static_cast<double>(1 + random() % 10)});
            plan.average_s = std::ranges::max(links, {}, &ProbedLink::time_s).time_s;
            const LinkMeasures slow = plan.slow_among(links);
            std::ranges::shuffle(links, random);
            ASSERT_EQ(plan.slow_among(links).slow_members, slow.slow_members);
            if (slow.slow_members != 0) plan.average_s = slow.others_s;
            LinkMeasures pair{.slow_speed = -2.0, .others_speed = 2.0};
            for (const ProbedLink &link : links)
                pair.slow_speed += link.time_s <= plan.average_s ? link.speed : 0.0;
            const double time = plan.gain_without(pair, 0.1);  // over that of the first two
            ASSERT_LE(time, 1.05 * best);
            best = std::min(best, time);
        }
    }
}

TEST(Planner, NewcomersAreJudgedTogether) {
    const Plan plan = settled(four_with(0.5));
    const double poor = 0.7 * plan.least_link({});
    EXPECT_GT(plan.least_link({poor}), poor);
    EXPECT_LT(plan.least_link(std::vector(8, poor)), poor);
}

TEST(Planner, OnlyMembersThatSlowTheRunRest) {
    const Plan brief = settled(four_with(30.0), {}, 20), lengthy = settled(four_with(30.0, 1'000'000));
    EXPECT_TRUE(brief.needs_probe());
    EXPECT_EQ(brief.slow_among(links_of({{3, 1.0}, {1, 10.0}})).slow_members, 1U);
    EXPECT_EQ(brief.slow_among(links_of({{4, 10.0}})).slow_members, 0U);
    EXPECT_EQ(brief.slow_among(links_of({{3, 0.05}, {3, 1.6}, {1, 10.0}})).slow_members, 1U) << "whatever the fastest links are";
    EXPECT_EQ(lengthy.slow_among(links_of({{3, 1.0}, {1, 10.0}})).slow_members, 0U);
    EXPECT_LT(brief.gain_without({1, 10.0, 1.0, 1.0, 3.0}, 30.0), 1.0) << "the averages are as slow without it";
}

TEST(Planner, EvaluationsCountInTheCostOfALink) {
    SyncMeasures fleet = four_with(30.0, 1'000'000);
    Plan plan = settled(fleet);
    for (int evaluation = 0; evaluation < 10; ++evaluation) {
        plan = settled(four_with(30.0, 1'000'000), plan, 4);
        fleet.blocks = true;
        fleet.step = plan.step;
        for (unsigned sync = 0; sync < kSyncsPerRound; ++sync)
            plan = plan.after(fleet);
    }
    EXPECT_EQ(plan.slow_among(links_of({{3, 1.0}, {1, 10.0}})).slow_members, 1U);
}

/// The host computes for 3 ns an element in the background, and the passes on the GPU take 1 ms and 5 ps an element.
SyncMeasures real_fleet(double parameters, std::uint64_t members, double step_s, double bits_per_s, std::uint64_t run_steps) {
    const double elements = parameters / kSyncsPerRound;
    return {.run_steps = run_steps,
            .members = members,
            .step_s = step_s,
            .average_s = 2 * 4.25 * elements / bits_per_s,
            .cost = (1e-3 + 5e-12 * elements) / step_s,
            .arithmetic_s = 3e-9 * elements,
            .elements = static_cast<std::uint64_t>(elements)};
}

TEST(PlannerAtRealSizes, ShortRunHasManyRounds) {
    const Plan plan = settled(real_fleet(7e9, 4, 2.0, 100e9, 1000));
    EXPECT_GE(1000 / (kSyncsPerRound * plan.interval), 12U);
    EXPECT_LE(plan.cost / static_cast<double>(plan.interval), 0.01);
}

TEST(PlannerAtRealSizes, IdleLinksKeepFourBitsAndAllMachines) {
    for (const double bits_per_s : {1e10, 1e10 / 3}) {
        const Plan plan = settled(real_fleet(7e9, 256, 2.0, bits_per_s, 10'000));
        EXPECT_EQ(plan.bits_for(plan.elements, 256), 4U);
        EXPECT_TRUE(plan.makes_links(256));
        EXPECT_EQ(plan.slow_among(links_of({{129, 1.0}, {127, 3.1}})).slow_members, 0U);
    }
}

TEST(PlannerAtRealSizes, FewerBitsDoNotShortenADelay) {
    EXPECT_EQ(settled(real_fleet(125e6, 256, 0.05, 10e9, 1000), {}, 40, 0.5).bits, 4U);
    EXPECT_EQ(settled(real_fleet(125e6, 256, 0.5, 50e6, 1000)).bits, 2U);
}

TEST(PlannerAtRealSizes, LongRunFindsAHopelessLinkDespiteChurn) {
    Plan plan;
    for (std::uint64_t members = 4; plan.step < 1000 && !plan.needs_probe(); members = 9 - members)
        plan = settled(real_fleet(1e9, members, 2.0, 1e9 / 3000, 1'000'000), plan, 3);
    EXPECT_TRUE(plan.needs_probe());
    EXPECT_EQ(plan.slow_among(links_of({{3, 1.0}, {1, 3000.0}})).slow_members, 1U);
}

TEST(PlannerAtRealSizes, SlowStepsGiveModerateRounds) {
    const Plan plan = settled(real_fleet(7e9, 4, 30.0, 1e9, 100'000), {}, 100);
    EXPECT_THAT(kSyncsPerRound * plan.interval, testing::AllOf(testing::Ge(16U), testing::Le(100U)));
}

TEST(PlannerAtRealSizes, RingOfManyNeverRoundsCoarsely) {
    SyncMeasures fleet = real_fleet(1e9, 64, 2.0, 1e8, 1000);
    fleet.lacks_links = true;
    const Plan plan = settled(fleet);
    EXPECT_FALSE(plan.makes_links(64) || Plan{}.makes_links(257));
    EXPECT_TRUE(plan.bits_for(fleet.elements, 64) == 8 && Plan{}.bits_for(fleet.elements, 257) == 8);
}

TEST(PlannerAtRealSizes, BudgetIsKeptAndUsed) {
    for (const double gb_per_hour : {1.0, 5.0}) {
        SyncMeasures fleet = real_fleet(1e9, 4, 2.0, 1e9, 20'000);
        fleet.most_bytes_per_s = gb_per_hour * 1e9 / 3600;
        Plan plan;
        double sent = 0.0;
        for (; plan.next_sync_at < fleet.run_steps; sent += plan.sent_bytes)
            plan = settled(fleet, plan, 1);
        const double share = (sent + kSyncsPerRound * plan.sent_bytes) / (fleet.most_bytes_per_s * 2.0 * 20'000);
        EXPECT_THAT(share, testing::AllOf(testing::Gt(0.9), testing::Le(1.0)));
        EXPECT_THAT(plan.reason_text(), testing::ContainsRegex("GB an hour.* about .+ % longer"));
        EXPECT_GT(std::stoi(plan.reason_text().substr(plan.reason_text().find("about ") + 6)), 0);
    }
}

TEST(Planner, AnyMeasuresGiveAUsablePlan) {
    std::mt19937_64 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): the test is repeatable
    const auto any = [&] { return random() % 4 == 0 ? 0.0 : std::ldexp(1.0, static_cast<int>(random() % 80) - 40); };
    Plan plan;
    for (; plan.syncs < 20'000; ++plan.syncs) {
        plan = plan.after({random() >> (1 + random() % 63), random() >> random() % 64, 1 + plan.syncs / 50 % 5, any(), any(),
                           any(), any(), random() % 2 == 0});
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
