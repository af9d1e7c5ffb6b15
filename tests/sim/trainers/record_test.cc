// The record of a run: what finishes it, who continues it, and an operator's orders.
#include "sim/trainers/drawn_settings.h"
#include "sim/trainers/scene.h"

namespace pccl::sim::lineage {
namespace {

using testing::HasSubstr;
using train::StopCause;
using wire::RunAction;

class RunRecords : public TrainerTest {
protected:
    static pcclTrainerConfig_t settings() {
        pcclTrainerConfig_t config = defaults(kEvery);
        config.rejoin_ms = 600'000;
        return config;
    }
    /// As a Participant with a length.
    static Peer &add(Scene &scene, Role role) {
        role.gives_length = role.has_last_round = true;
        if (!role.disk.empty()) role.disk = scene.disk(role.disk);
        return scene.add(role);
    }
    static void order(Scene &scene, Duration at, RunAction action) {
        scene.at(at, [&scene, action] { scene.simulation.command({action, 0}); });
    }
    static bool has_left(const Peer &peer) { return ((peer.events | peer.at_end.events) & PCCL_TRAINER_LEFT) != 0; }
};

TEST_P(RunRecords, SleeperHasTheFinalModelOrLeaves) {
    for (int moment = first_moment(); moment < 24 && !HasFailure(); moment += thinning()) {
        SCOPED_TRACE(moment);
        Scene scene(settings(), 1, false);
        const Role role{.until = 42, .min_peers = 1 + static_cast<std::uint32_t>(moment % 2)};
        const Peer &first = add(scene, role);
        add(scene, role);
        Peer &sleeper = add(scene, role);
        scene.stop(sleeper, milliseconds(1700 + 50 * moment), seconds(40));
        if (moment % 3 == 0) scene.at(seconds(35), [&] { scene.simulation.restart_master(milliseconds(100)); });
        scene.run();
        EXPECT_TRUE(sleeper.outcome && first.outcome && !has_left(first)) << sleeper.outcome.what();
        EXPECT_TRUE(has_left(sleeper) || (moment > 4 && sleeper.model.w == first.model.w)) << scene.log;
    }
}

TEST_P(RunRecords, GreaterLengthContinuesAFinishedRun) {
    for (const bool is_empty : {false, true}) {
        Scene scene(settings(), 1, false);
        add(scene, {.until = 80, .disk = "a"});
        add(scene, {.at = seconds(6), .loads = is_empty ? "" : scene.checkpoint(0, 2), .until = 120});
        const Peer &trained = add(scene, {.at = seconds(7), .until = 120, .disk = "a"});
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_EQ(trained.first_step, 80U);
    }
}

TEST_P(RunRecords, FurtherPeerFetchesNothing) {
    Scene scene(settings(), 1, false);
    add(scene, {.disk = "a", .breaks_at = 80});
    add(scene, {.at = seconds(6), .breaks_at = 100});
    const Peer &further = add(scene, {.at = seconds(7), .disk = "a", .breaks_at = 0});
    scene.run();
    EXPECT_EQ(further.first_step, 80U);
    EXPECT_LT(further.at_end.rx_bytes, kElements);
}

TEST_P(RunRecords, OnlyAnEarlyStopFinishesBeforeTheLength) {
    for (const std::optional<StopCause> cause : {std::optional<StopCause>(), {StopCause::signal}, {StopCause::early_stop}}) {
        Scene scene(settings(), 1, false);
        const Peer &first = add(scene, {.until = 60, .disk = "a", .breaks_at = 40, .cause = cause});
        scene.add({.at = seconds(6), .loads = scene.disk("a"), .until = 0});  // visitors change nothing
        scene.add({.at = seconds(7), .loads = scene.checkpoint(0, 3), .until = 0});
        const Peer &behind = add(scene, {.at = seconds(8), .loads = scene.checkpoint(0, 2), .until = 60, .resumes = true});
        const Peer &last = add(scene, {.at = milliseconds(8500), .until = 60, .disk = "a", .resumes = true});
        scene.run();
        scene.expect_all_trained(0);
        const bool is_finished = cause == StopCause::early_stop;
        EXPECT_EQ(has_left(first), cause == StopCause::signal);
        EXPECT_TRUE(has_left(behind) == is_finished && (behind.steps == 0) == is_finished && !has_left(last));
        EXPECT_EQ(last.at_end.inner_steps, is_finished ? 40U : 60U);
        EXPECT_EQ(last.model.w == first.model.w, is_finished);
    }
}

TEST_P(RunRecords, ProgramTrainsAFinishedRunAgainWithAWarning) {
    Scene scene(settings(), 1, false);
    add(scene, {.until = 40});
    const Peer &again = add(scene, {.at = seconds(4), .loads = scene.checkpoint(0, 2), .until = 40});
    scene.run();
    EXPECT_TRUE(again.steps > 20 && !has_left(again));
    EXPECT_THAT(scene.log, HasSubstr("and this program trains it again from step"));
}

TEST_P(RunRecords, JournalKnowsThatAMemberHasPassedAnEarlyStop) {
    Scene scene(settings(), 1, false);
    add(scene, {.breaks_at = 20, .cause = StopCause::early_stop});
    Peer &other = add(scene, {.disk = "b"});
    scene.at(seconds(9), [&] { scene.simulation.restart_master(seconds(1)), scene.kill(other); });
    const Peer &resumed = add(scene, {.at = seconds(11), .disk = "b", .resumes = true});
    scene.run();
    EXPECT_EQ(resumed.at_end.inner_steps, 240U);
}

TEST_P(RunRecords, VisitorLearnsThatNobodyHasTheModel) {
    Scene scene(settings(), 1, false);
    add(scene, {.breaks_at = 40});
    scene.add({.at = seconds(4), .until = 0});
    scene.run();
    EXPECT_THAT(scene.log, HasSubstr("this peer ends with an untrained model"));
}

TEST_P(RunRecords, PausedRunContinuesOnlyWhenItIsStarted) {
    Scene scene(settings(), 1, false);
    const Peer &paused = add(scene, {.until = 400, .disk = "a"});
    Peer &sleeper = add(scene, {.at = milliseconds(10), .until = 400});
    scene.stop(sleeper, seconds(2), seconds(25));
    order(scene, seconds(1), RunAction::save);
    order(scene, seconds(15), RunAction::pause);
    const Peer &resumed = add(scene, {.at = seconds(30), .until = 400, .disk = "a", .resumes = true});
    scene.run();
    scene.expect_all_trained(0);
    EXPECT_NE(paused.events & sleeper.events & PCCL_TRAINER_SAVE_REQUESTED, 0U);
    EXPECT_TRUE(has_left(paused) && has_left(sleeper) && !has_left(resumed));
    EXPECT_TRUE(resumed.first_step == paused.at_end.inner_steps && resumed.at_end.inner_steps == 400);
}

TEST_P(RunRecords, OrderEndsAWaitForMinPeers) {
    Scene scene(settings(), 1, false);
    const Peer &survivor = add(scene, {.min_peers = 2});
    add(scene, {.min_peers = 2, .breaks_at = 20, .cause = StopCause::signal});
    order(scene, seconds(5), RunAction::pause);
    scene.run();
    EXPECT_TRUE(survivor.outcome && has_left(survivor));
    EXPECT_TRUE(survivor.steps < 50 || GetParam().method == pcclMethodGossip) << "it has not waited for a replacement";
}

/// The sleeper has made its last average, so its end needs no call. Its partner is killed, or it has none.
TEST_P(RunRecords, SleeperLeavesIfARestartedPeerHasFinished) {
    for (unsigned variant = 0; variant < 12 && !HasFailure(); ++variant) {
        SCOPED_TRACE(variant);
        Scene scene(settings(), 1, false);
        Role role{.until = 40, .stops_at_end = seconds(40), .evaluates_every = 40, .lingers = seconds(1)};
        if (variant % 3 == 1) std::swap(role.stops_at_end, role.stops_in_save);
        if (variant % 3 == 2) role.stops_at_end = seconds(18);  // it wakes while the restarted peer trains
        const Peer &sleeper = add(scene, role);
        if (variant / 3 % 2 != 0) {
            Peer &partner = add(scene, {.until = 40, .evaluates_every = 40, .lingers = seconds(9)});
            scene.at(seconds(6), [&] { scene.kill(partner); });
        }
        if (variant >= 6) scene.at(seconds(35), [&] { scene.simulation.restart_master(milliseconds(100)); });
        const Peer &restarted =
            add(scene, {.at = seconds(20), .loads = scene.checkpoint(0, 2), .until = 40, .step = 3 * kStep, .resumes = true});
        scene.run();
        EXPECT_TRUE(sleeper.outcome && restarted.outcome) << sleeper.outcome.what() << restarted.outcome.what();
        EXPECT_TRUE(restarted.steps > 0 && !has_left(restarted) && has_left(sleeper)) << scene.log;
    }
}

TEST_P(RunRecords, SleeperFinishesARunThatNobodyHasContinued) {
    for (const bool in_save : {false, true}) {
        Scene scene(settings(), 1, false);
        Role role{.until = 40, .stops_at_end = seconds(20), .evaluates_every = 40};
        if (in_save) std::swap(role.stops_at_end, role.stops_in_save);
        const Peer &sleeper = add(scene, role);
        const Peer &restarted = add(scene, {.at = seconds(30), .loads = scene.checkpoint(0, 2), .until = 40, .resumes = true});
        scene.run();
        EXPECT_TRUE(sleeper.outcome && !has_left(sleeper)) << scene.log;
        EXPECT_TRUE(restarted.steps == 0 && has_left(restarted)) << scene.log;
    }
}

TEST_P(RunRecords, FinisherWithoutAMasterWarns) {
    Scene scene(settings(), 1, false);
    const Peer &peer = add(scene, {.until = 40, .evaluates_every = 40, .lingers = seconds(3)});
    scene.at(seconds(4), [&] { scene.simulation.restart_master(seconds(30)); });
    scene.run();
    EXPECT_TRUE(peer.outcome && !has_left(peer));
    EXPECT_THAT(scene.log, HasSubstr("this peer may not have the final model"));
}

/// The other machine has the discarded steps. It comes later, comes first, is still a member, sleeps, or has finished.
TEST_P(RunRecords, RollbackOutlastsAMachineThatReturns) {
    enum Other : std::uint8_t { kLater, kFirst, kMember, kSleeps, kFinished, kOthers };
    for (int variant = 0; variant < 2 * kOthers && !HasFailure(); ++variant) {
        SCOPED_TRACE(variant);
        const int other = variant % kOthers;
        Scene scene(settings(), 1, false);
        const bool stays = other == kMember || other == kSleeps;
        Peer &first = add(scene, {.until = 400,
                                  .step = other == kFinished ? kStep / 4 : kStep,
                                  .disk = "b",
                                  .breaks_at = stays || other == kFinished ? UINT64_MAX : 140});
        if (other == kSleeps) scene.stop(first, seconds(8), seconds(23));
        const Role back{.at = seconds(20), .loads = scene.checkpoint(0, 2), .until = 400, .resumes = true, .rollbacks = 1};
        const Peer &rolled_back = add(scene, back);
        const Peer &returner =
            stays ? first : add(scene, {.at = seconds(other == kFirst ? 19 : 23), .until = 400, .disk = "b", .resumes = true});
        if (variant >= kOthers) scene.at(milliseconds(21'500), [&] { scene.simulation.restart_master(milliseconds(100)); });
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_LT(rolled_back.first_step, 100U);
        EXPECT_TRUE(!has_left(rolled_back) && !has_left(returner) && returner.model.w == rolled_back.model.w) << scene.log;
        EXPECT_EQ(returner.last.rollbacks, 1U);
        EXPECT_THAT(scene.log, HasSubstr("an operator has rolled the run back, so this peer continues at"));
    }
}

/// The file of the machine that resumes has the roll-back, and the master has it in its journal.
TEST_P(RunRecords, DiscardedStateWaitsForTheRolledBackOne) {
    for (const bool forgets : {false, true}) {
        Scene scene(settings(), 1, false);
        add(scene, {.disk = "b", .breaks_at = 140});
        add(scene, {.at = seconds(10), .loads = scene.checkpoint(0, 2), .disk = "a", .breaks_at = 80, .rollbacks = 1});
        scene.at(seconds(17), [&] { scene.simulation.restart_master(milliseconds(100)); });
        const Peer &returner = add(scene, {.at = seconds(20), .disk = "b", .resumes = true});
        if (forgets) order(scene, seconds(30), RunAction::forget);
        if (!forgets) add(scene, {.at = seconds(30), .disk = "a", .resumes = true});
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_GE(returner.joined, seconds(30));
        EXPECT_EQ(returner.first_step < 120, !forgets);
        EXPECT_THAT(scene.log, HasSubstr("Start a machine that has a checkpoint from after the roll-back"));
    }
}

TEST_P(RunRecords, ProgramChoosesADiscardedStateWithAWarning) {
    Scene scene(settings(), 1, false);
    add(scene, {.disk = "b", .breaks_at = 100});
    add(scene, {.at = seconds(10), .loads = scene.checkpoint(0, 2), .breaks_at = 80, .rollbacks = 1});
    const Peer &chooser = add(scene, {.at = seconds(20), .disk = "b"});
    scene.run();
    EXPECT_EQ(chooser.first_step, 100U);
    EXPECT_THAT(scene.log, HasSubstr("this program continues from a checkpoint from before that"));
}

INSTANTIATE_TEST_SUITE_P(Methods, RunRecords,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo}, Case{"Gossip", pcclMethodGossip},
                                         Case{"Auto", pcclMethodAutoDiLoCo}),
                         [](const auto &test) { return test.param.name; });

class Orders : public RunRecords {};

/// One member is slow, one can be killed, and a newcomer comes at about the time of the order.
TEST_P(Orders, EndAllTrainersWithOneModel) {
    for (const std::uint64_t seed : thinned_seeds(28 * seeds())) {
        if (HasFailure()) return;
        const DrawnSettings drawn(GetParam().method, seed * 16 + GetParam().method);
        SCOPED_TRACE("seed " + std::to_string(seed) + ": " + drawn.changed);
        Scene scene(drawn.config, seed + 1, false);
        const bool finishes = seed % 4 != 0;
        const Duration at = seconds(3) + milliseconds(37 * (seed % 28));
        std::vector<Peer *> peers;
        for (const int i : {0, 1, 2, 3}) {
            peers.push_back(&add(scene, {.at = i < 3 ? milliseconds(10 * i) : at - milliseconds(20 + 90 * (seed % 5)),
                                         .until = 2000,
                                         .step = kStep * (i == 1 ? 3 : 1),
                                         .min_peers = drawn.config.min_peers,
                                         .resumes = seed % 2 == 0}));
        }
        order(scene, at, finishes ? RunAction::finish : RunAction::pause);
        if (seed % 3 == 0) scene.at(at + milliseconds(29 * (seed % 28)), [&] { scene.kill(*peers[2]); });
        scene.run();
        for (const Peer *peer : peers) {
            if (peer->killed || (peer == peers.back() && peer->steps == 0)) continue;
            EXPECT_TRUE(peer->outcome && peer->steps < 300) << peer->outcome.what();
            EXPECT_TRUE(peer->model.w == peers[0]->model.w || (!finishes && GetParam().method == pcclMethodGossip)) << scene.log;
            EXPECT_EQ((peer->events & PCCL_TRAINER_RUN_FINISHED) != 0, finishes);
            if (finishes || !is_adaptive(drawn.config)) continue;
            EXPECT_GE(peer->at_end.inner_steps + 1, peers[0]->at_end.inner_steps) << "a paused peer is behind its model";
        }
    }
}

INSTANTIATE_TEST_SUITE_P(Methods, Orders,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo}, Case{"Async", pcclMethodAsyncDiLoCo},
                                         Case{"CO2", pcclMethodCO2}, Case{"Streaming", pcclMethodStreamingDiLoCo},
                                         Case{"Sparse", pcclMethodSparse}, Case{"Gossip", pcclMethodGossip},
                                         Case{"Auto", pcclMethodAutoDiLoCo}),
                         [](const auto &test) { return test.param.name; });

}  // namespace
}  // namespace pccl::sim::lineage
