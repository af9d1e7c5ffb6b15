// The division of gradient accumulation in fleets whose members come, go and differ.
#include <gmock/gmock.h>

#include "sim/trainers/epochs_fleet.h"

namespace pccl::sim::epochs {
namespace {

using testing::HasSubstr;

/// Each machine accumulates 8 batches, unless it has another number. One machine would make 150 steps.
Script accumulating(std::vector<Machine> machines) {
    for (Machine &one : machines) {
        one.accumulates = one.accumulates == 1 ? 8 : one.accumulates;
        one.division = one.division == Machine::Division::none ? Machine::Division::followed : one.division;
    }
    const auto peers = static_cast<std::uint32_t>(std::ranges::count(machines, Duration{}, &Machine::at));
    return {.machines = std::move(machines), .samples = 1200, .min_peers = peers, .scales_rate = true};
}

std::uint64_t usual_size(const Program &program) {
    std::vector<std::uint64_t> sizes = program.steps;
    std::ranges::sort(sizes);
    return sizes.at(sizes.size() / 2);
}

TEST(Division, FleetKeepsTheUpdatesAndTheRate) {
    for (const std::uint32_t processes : {1U, 2U}) {
        Script script = accumulating({{}, {}, {}, {}});
        script.processes = processes;
        Fleet fleet(script);
        fleet.run();
        fleet.check();
        for (const Program &one : fleet.programs) {
            EXPECT_EQ(usual_size(one), 2U);
            EXPECT_NEAR(static_cast<double>(one.steps.size()), 150, 10);
            EXPECT_LT(std::ranges::max(one.factors), 1.1);
        }
        EXPECT_EQ(fleet.of(0).steps, fleet.of(0, processes - 1).steps);
        EXPECT_THAT(fleet.log, HasSubstr("with 2 of the program's 8 batches in each step"));
    }
}

TEST(Division, OnlyAdaptiveOptimizersGetLongerAverages) {
    for (const bool is_adaptive : {false, true}) {
        Fleet fleet(accumulating(std::vector<Machine>(4, {.is_adaptive = is_adaptive})));
        fleet.run();
        fleet.check();
        const Program &one = fleet.of(0);
        EXPECT_NEAR(std::ranges::min(one.factors), is_adaptive ? std::sqrt(0.5) : 1.0, 0.02);
        EXPECT_NEAR(one.factors.back(), 1.0, 0.02);
        // A sample's mark is its machine's share of an average, times the factor for that average.
        const auto first_epoch = std::span(one.w).first(fleet.script.samples);
        const double mean = std::reduce(first_epoch.begin(), first_epoch.end(), 0.0) / static_cast<double>(first_epoch.size());
        EXPECT_NEAR(4.0 * mean, is_adaptive ? std::sqrt(2.0) : 1.0, 0.15);
    }
}

TEST(Division, LoneMachineKeepsItsAccumulation) {
    Fleet fleet(accumulating({{}}));
    fleet.run();
    fleet.check();
    EXPECT_EQ(fleet.of(0).steps, std::vector<std::uint64_t>(150, 8));
}

TEST(Division, RateRisesForTheMachinesThatRemain) {
    Script script = accumulating(std::vector<Machine>(4, {.accumulates = 2}));
    script.move = [](std::size_t, float) { return 1e-3F; };
    script.tensors = {256};
    Fleet fleet(script);
    fleet.run();
    fleet.check();
    EXPECT_EQ(usual_size(fleet.of(0)), 1U);
    EXPECT_NEAR(std::ranges::max(fleet.of(0).factors), 2.0, 0.1);
}

TEST(Division, FollowsAJoinAndALoss) {
    Script script = accumulating({{.step = usual_step()}, {.at = 100 * usual_step(), .step = usual_step()}});
    script.samples = 400;  // the steps of large states are longer, and a fleet has five minutes
    Fleet fleet(script);
    const std::vector<std::uint64_t> &steps = fleet.of(0).steps;
    fleet.run([&] { return fleet.of(1).steps.size() == 20; }, [&] { fleet.kill(1); });
    fleet.check(1);
    EXPECT_EQ(steps.at(10), 8U);
    EXPECT_GE(std::ranges::count(steps, 4), 15);
    EXPECT_EQ(steps.at(steps.size() - 2), 8U);
    EXPECT_EQ(usual_size(fleet.of(1)), 4U);
}

TEST(Division, SlowMachineMakesAsManyUpdates) {
    Fleet fleet(accumulating({{.accumulates = 10}, {.accumulates = 10}, {.step = milliseconds(80), .accumulates = 10}}));
    fleet.run();
    fleet.check();
    EXPECT_EQ(usual_size(fleet.of(0)), 4U);
    EXPECT_EQ(usual_size(fleet.of(2)), 2U);
    EXPECT_NEAR(static_cast<double>(fleet.of(2).steps.size()), static_cast<double>(fleet.of(0).steps.size()), 10);
}

TEST(Division, StopsWhereUpdatesCostTooMuch) {
    Fleet fleet(accumulating(std::vector<Machine>(8, {.update = milliseconds(160)})));
    fleet.run();
    fleet.check();
    EXPECT_EQ(usual_size(fleet.of(0)), 4U);
    EXPECT_THAT(fleet.log, HasSubstr("The optimizer's step takes too long"));
}

TEST(Division, StepsHaveTheBatchesThatAProgramNeeds) {
    for (const std::uint64_t fewest : {2U, 4U}) {
        Fleet fleet(accumulating(std::vector<Machine>(4, {.accumulates = 4, .fewest_batches = fewest})));
        fleet.run();
        fleet.check();
        for (const Program &one : fleet.programs) {
            EXPECT_EQ(usual_size(one), fewest);
            EXPECT_EQ(one.steps.front(), fewest);
        }
        EXPECT_THAT(fleet.log, testing::Not(HasSubstr("The optimizer's step takes too long")));
    }
}

TEST(Division, ResumesWithTheNewFleet) {
    const std::string path = testing::TempDir() + "epoch_division_" + std::to_string(getpid());
    Script four = accumulating({{}, {}, {}, {}}), two = accumulating({{}, {}});
    four.save = two.load = path;
    four.move = two.move = [](std::size_t, float) { return 1e-3F; };
    four.tensors = two.tensors = {256};
    {
        Fleet first(four);
        first.run([&] { return first.of(0).steps.size() > 20; }, [&] { first.simulation.command({wire::RunAction::pause}); });
    }
    Fleet second(two);
    second.run();
    second.check();
    EXPECT_EQ(usual_size(second.of(0)), 4U);
    EXPECT_LT(std::ranges::max(second.of(0).factors), 1.1);
    std::remove(path.c_str());
}

TEST(Division, ProgramThatIgnoresItKeepsItsOwn) {
    Script script = accumulating({{}, {.division = Machine::Division::ignored}});
    script.samples = script.total();
    script.epochs = 1;
    Fleet fleet(script);
    fleet.run();
    EXPECT_TRUE(fleet.of(0).w == fleet.of(1).w);
    EXPECT_EQ(fleet.of(1).status.accumulation, 8U);
    EXPECT_THAT(fleet.log, HasSubstr("this peer keeps its gradient accumulation"));
}

}  // namespace
}  // namespace pccl::sim::epochs
