// pcclMethodAutoDiLoCo with unequal machines, pauses, evaluations and faults. fleet_test.cc has the faults of whole fleets.
#include <random>

#include "sim/trainers/scene.h"

namespace pccl::sim::lineage {
namespace {

pcclTrainerConfig_t planned() {
    pcclTrainerConfig_t config{};
    train::set_defaults(config, pcclMethodAutoDiLoCo);
    return config;
}

TEST(Planned, NobodyWaitsForSlowOrPausedProgramsOrLongPaths) {
    for (const milliseconds delay : {milliseconds(1), milliseconds(80)}) {
        Scene scene(planned(), 1, false, {.delay_min = delay, .delay_max = delay});
        Peer &fast = scene.add({.min_peers = 3});
        Peer &paused = scene.add({.at = milliseconds(5), .min_peers = 3, .pause = seconds(9)});
        Peer &slow = scene.add({.at = milliseconds(9), .step = 10 * kStep, .min_peers = 3});
        scene.run();
        scene.expect_all_trained(fast.last.origin());
        EXPECT_LT(fast.blocked, 240 * kStep / 20);
        EXPECT_GT(fast.last.outer_steps, 20U);
        EXPECT_LT(slow.steps, 32U);
        EXPECT_TRUE(fast.model.w == slow.model.w && fast.model.w == paused.model.w);
        EXPECT_THAT(scene.log, testing::HasSubstr("cannot help much"));
    }
}

TEST(Planned, AllEvaluateAndEndWithOneModelWhilePeersComeAndGo) {
    for (const std::uint64_t seed : thinned_seeds(42 * seeds())) {
        if (HasFailure()) return;
        SCOPED_TRACE(seed);
        std::mt19937_64 random(seed);
        const auto within = [&](unsigned most) { return milliseconds(random() % most); };
        Scene scene(planned(), seed + 1, false, {.delay_max = milliseconds(1) + within(20)});
        const auto add = [&](Duration at, Duration step, Duration pause) -> Peer & {
            return scene.add({.at = at, .until = 120 + seed % 3, .step = step, .pause = pause, .evaluates_every = 20});
        };
        Peer &first = add({}, kStep, within(2000)), &going = add(milliseconds(300), kStep, {});
        Peer &slow = add(milliseconds(310), kStep + within(300), {}), &newcomer = add(seconds(1) + within(2000), kStep, {});
        scene.at(seconds(2) + within(6000), [&] { seed % 2 == 0 ? scene.kill(going) : void(going.process->has_notice = true); });
        scene.run();
        scene.expect_all_trained(0);
        for (const Peer *other : {&slow, &newcomer}) {
            EXPECT_TRUE(first.model.w == other->model.w);
            EXPECT_EQ(other->evaluated.size(), 6 - other->first_step / 20);
            for (const auto &[step, seen] : other->evaluated)
                EXPECT_TRUE(seen == first.evaluated.at(step) && !seen.second.empty()) << step;
        }
    }
}

TEST(Planned, EveryStepCountsOnceAcrossAnExactCheckpoint) {
    for (int moment = 0; moment < 6; ++moment) {
        Scene scene(planned(), 1, false);
        Role role{.until = 90, .disk = scene.disk("a"), .evaluates_every = 16, .saves_exactly = true};
        Peer &first = scene.add(role);
        scene.at(kStep * (moment < 3 ? 7 + moment : 44 + moment), [&] { scene.kill(first); });
        role.at = seconds(5);
        Peer &second = scene.add(role);
        scene.run();
        EXPECT_GT(second.first_step, 0U);
        EXPECT_THAT(second.model.w, testing::Each(testing::FloatNear(90.0F / 64, 1e-4F)));
    }
}

TEST(Planned, EvaluationOfOnePeerBeforeTheEndLeavesOneModel) {
    for (int moment = 0; moment < 8; ++moment) {
        Scene scene(planned(), 1, false);
        Peer &first = scene.add({.until = 21, .step = kStep + milliseconds(moment), .min_peers = 2, .evaluates_every = 20});
        Peer &second = scene.add({.until = 21, .min_peers = 2, .pause = seconds(moment % 2)});
        scene.run();
        EXPECT_TRUE(first.model.w == second.model.w) << moment;
    }
}

TEST(Planned, NewcomerAtAnEvaluationMakesNobodySkipIt) {
    for (int moment = 0; moment < 10; ++moment) {
        Scene scene(planned(), 1, false);
        scene.add({.until = 30, .evaluates_every = 5});
        Peer &slow = scene.add({.at = milliseconds(5), .until = 30, .step = (3 + moment) * kStep, .evaluates_every = 5});
        scene.add({.at = kStep * (8 + moment), .until = 30, .step = milliseconds(1), .evaluates_every = 5});
        scene.run();
        EXPECT_EQ(slow.evaluated.size(), 6 - slow.first_step / 5) << moment;
    }
}

TEST(Planned, LoopThatCountsItsOwnStepsEndsWithTheRunsModel) {
    Scene scene(planned(), 1, false);
    Peer &fast = scene.add({.until = 50, .min_peers = 2, .counts_own_steps = true});
    Peer &slow = scene.add({.until = 50, .step = 3 * kStep, .min_peers = 2, .counts_own_steps = true});
    scene.run();
    EXPECT_TRUE(fast.model.w == slow.model.w);
    EXPECT_THAT(scene.log, testing::HasSubstr("further steps of this program are discarded"));
}

TEST(Planned, HungProgramHoldsEvaluationsForAMinuteOnly) {
    Scene scene(planned(), 1, false);
    Peer &first = scene.add({.until = 100, .min_peers = 2, .evaluates_every = 25});
    Peer &hung = scene.add({.until = 100, .min_peers = 2, .pause = seconds(80), .evaluates_every = 25});
    scene.at(seconds(75), [&] { EXPECT_EQ(first.evaluated.size(), 4U); });
    scene.run();
    EXPECT_TRUE(first.model.w == hung.model.w);
}

TEST(Planned, FurtherCheckpointWinsAgainstMoreOuterSteps) {
    Scene scene(planned(), 1, false, {.delay_min = milliseconds(20), .delay_max = milliseconds(20)});
    for (const char *disk : {"a", "b"}) {  // quick steps give long rounds
        Peer &peer = scene.add({.until = 9999, .step = milliseconds(2), .min_peers = 2, .disk = scene.disk(disk)});
        scene.at(seconds(2), [&] { scene.kill(peer); });
    }
    scene.add({.at = seconds(3), .loads = scene.checkpoint(0, 1), .until = 1000});
    Peer &further = scene.add({.at = seconds(25), .until = 1000, .disk = scene.disk("a")});
    scene.run();
    EXPECT_GT(further.first_step, 500U);
}

TEST(Planned, ProgramStopsWhileItsStepsReachNoAverage) {
    Scene scene(planned(), 1, false);
    Peer &first = scene.add({.until = 400, .step = milliseconds(10), .min_peers = 2});
    scene.stop(scene.add({.until = 400, .step = milliseconds(10), .min_peers = 2}), seconds(1), seconds(5));
    scene.at(milliseconds(4900), [&] { EXPECT_THAT(first.steps, testing::AllOf(testing::Gt(150U), testing::Lt(210U))); });
    scene.run();
    scene.expect_all_trained(first.last.origin());
}

}  // namespace
}  // namespace pccl::sim::lineage
