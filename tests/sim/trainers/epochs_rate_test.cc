// How far shared epochs move a model: the factor of the learning rate, the outer momentum, and small steps.
#include <random>

#include "sim/trainers/epochs_fleet.h"

namespace pccl::sim::epochs {
namespace {

constexpr float kDrift = 1e-3F;

/// Each step has kDrift, and up to this many times as much noise. `pull` draws an element back to its start.
Script drifting(std::vector<Machine> machines, float noise = 1.0F, float pull = 0.0F) {
    const auto peers = static_cast<std::uint32_t>(std::ranges::count(machines, Duration{}, &Machine::at));
    const auto move = [=, random = std::minstd_rand(peers)](std::size_t, float value) mutable {
        return kDrift * (1.0F + noise * (static_cast<float>(random() % 2001) / 1000.0F - 1.0F)) - pull * (value - 1.0F);
    };
    return {
        .machines = std::move(machines), .samples = 900, .min_peers = peers, .scales_rate = true, .move = move, .tensors = {256}};
}

double way_of(const Program &program) {
    return std::reduce(program.w.begin(), program.w.end(), 0.0) / static_cast<double>(program.w.size()) - 1.0;
}

TEST(EpochRate, FollowsThePowerInSamples) {
    for (const std::uint32_t processes : {1U, 2U}) {
        Script script = drifting({{.batch = 4}, {}, {.step = milliseconds(80), .batch = 4}, {.batch = 4}});
        script.processes = processes;
        Fleet fleet(script);
        fleet.run();
        fleet.check();
        EXPECT_NEAR(std::ranges::max(fleet.of(0).factors), 3.0, 0.2);
        EXPECT_LT(fleet.of(0).factors.back(), 1.5);
        EXPECT_EQ(fleet.of(0).factors, fleet.of(0, processes - 1).factors);
    }
}

TEST(EpochRate, FollowsAJoinAndALoss) {
    Fleet fleet(drifting({{.step = usual_step()}, {.at = 30 * usual_step(), .step = usual_step()}}));
    const std::vector<double> &factors = fleet.of(0).factors;
    std::size_t killed_at = 0;
    fleet.run([&] { return fleet.of(1).status.lr_factor > 1.9; },
              [&] {
                  killed_at = factors.size();
                  fleet.kill(1);
              });
    fleet.check(1);
    EXPECT_EQ(factors.at(28), 1.0);
    EXPECT_GT(factors.at(killed_at), 1.8);
    EXPECT_EQ(factors.at(killed_at + 10), 1.0);
}

TEST(EpochRate, ResumesWithinTheNewPower) {
    const std::string path = testing::TempDir() + "epoch_rate_" + std::to_string(getpid());
    Script three = drifting({{}, {}, {}}), two = drifting({{}, {}});
    three.save = two.load = path;
    {
        Fleet first(three);
        first.run([&] { return first.of(0).status.lr_factor > 2.9; },
                  [&] { first.simulation.command({wire::RunAction::pause}); });
    }
    Fleet second(two);
    second.run();
    second.check();
    EXPECT_NEAR(second.of(0).factors.front(), 2.0, 0.01);
    std::remove(path.c_str());
}

/// One machine is stable with this pull, and would diverge with twice its rate.
TEST(EpochRate, StaysLowForAHighRate) {
    Fleet fleet(drifting({{}, {}, {}, {}}, 10.0F, 1.05F));
    fleet.run();
    fleet.check();
    EXPECT_LT(std::ranges::max(fleet.of(0).factors), 1.3);
    EXPECT_LT(std::abs(way_of(fleet.of(0))), 0.01);
}

TEST(EpochRate, ShortEpochsKeepTheMomentum) {
    const auto added_way = [](std::uint64_t epochs) {
        Script script = drifting({{}, {}, {}, {}}, 5.0F);
        script.scales_rate = false;
        script.samples = 3200 / (script.epochs = epochs);
        Fleet fleet(script);
        fleet.run();
        return way_of(fleet.of(0)) / (400 * kDrift) - 1.0;
    };
    const double unbroken = added_way(1);
    EXPECT_GT(unbroken, 0.5);
    EXPECT_GT(added_way(16), 0.8 * unbroken);
}

/// An epoch is too short for these steps to survive the rounding.
TEST(EpochRate, SmallTensorWithALowRateMoves) {
    Script script = drifting({{}, {}}, 4000.0F);
    script.move = [large = script.move](std::size_t at, float) { return at % 1216 < 1200 ? large(at, 0.0F) : kDrift; };
    script.tensors = {1200, 16, 1200, 16, 1200, 16, 1200, 16};
    script.scales_rate = false;
    script.samples = 60;
    script.epochs = 20;
    Fleet fleet(script);
    fleet.run();
    fleet.check();
    EXPECT_GT(fleet.of(0).w.at(1208) - 1.0F, 0.7F * 300 * kDrift);
}

}  // namespace
}  // namespace pccl::sim::epochs
