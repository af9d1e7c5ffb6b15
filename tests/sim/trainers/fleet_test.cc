// A run outlives all its machines: whole fleets end and return in any order, peers start together, and the master is away.
#include "sim/trainers/drawn_settings.h"
#include "sim/trainers/scene.h"

namespace pccl::sim::lineage {
namespace {

enum class Ending : std::uint8_t { silence, kill, notice, finish };

class Fleet : public TrainerTest {
protected:
    static pcclTrainerConfig_t settings(std::uint32_t every = kEvery) {
        pcclTrainerConfig_t config = defaults(every);
        config.rejoin_ms = 600'000;
        config.outer_momentum = 0.5F;
        if (config.method == pcclMethodStreamingDiLoCo) {
            config.fragments = 2;
            config.overlap_steps = 1;
            config.fragment_pattern = pcclFragmentsEven;
        }
        return config;
    }
    static bool is_gossip() { return train::traits_of(settings()).is_gossip(); }
    static void end(Scene &scene, Peer &peer, Ending how, Duration at) {
        if (how == Ending::silence) scene.stop(peer, at, at + seconds(15));
        if (how == Ending::kill) scene.at(at, [&] { scene.kill(peer); });
        if (how == Ending::notice) scene.at(at, [&] { peer.process->has_notice = true; });
    }
};

/// Two machines end together, two empty ones come first, and then the old disks return.
TEST_P(Fleet, ModelSurvivesWithAnySettingsRoundsAndEnding) {
    for (const std::uint64_t seed : thinned_seeds(28 * seeds())) {
        if (HasFailure()) return;
        const DrawnSettings drawn(GetParam().method, seed * 16 + GetParam().method);
        const auto how = static_cast<Ending>(seed % 4);
        const std::uint32_t every = is_adaptive(drawn.config) ? kEvery : drawn.config.sync_every;
        // Threads that poll take long to simulate.
        const bool polls = is_large_path() || drawn.config.quorum != 0 || drawn.config.min_peers > 1;
        const Duration round = seconds(polls ? 1 : std::array{1, 10, 300, 1, 3600}[seed % 5]), step = round / every;
        SCOPED_TRACE("seed " + std::to_string(seed) + ": " + drawn.changed);
        Scene scene(drawn.config, seed + 1, false);
        scene.limit += 100 * round;
        const std::uint64_t rounds = round > seconds(1) ? 12 : 32;
        const auto add = [&](Duration at, const char *disk, std::uint64_t until) -> Peer & {
            return scene.add({.at = at,
                              .until = until * every,
                              .step = step,
                              .min_peers = drawn.config.min_peers,
                              .disk = scene.disk(disk),
                              .has_last_round = true});
        };
        const Duration ends = round * static_cast<int>(rounds / 2) + step / 2, returns = ends + 2 * round + seconds(12);
        for (const char *disk : {"a", "b"})
            end(scene, add(milliseconds(*disk == 'a' ? 0 : 50), disk, how == Ending::finish ? rounds / 2 : rounds), how, ends);
        std::uint64_t best = 0;
        scene.at(how == Ending::silence ? ends : returns, [&] { best = scene.best_on_disks(0); });
        for (const char *disk : {"c", "d"}) {
            Peer &empty = add(how == Ending::silence ? ends + seconds(12) : returns, disk, how == Ending::finish ? 6 : rounds);
            // With `communication_share`, one round can last from the return of the old disks to the end, and admits nobody.
            empty.can_miss_the_end = how != Ending::silence && drawn.config.communication_share != 0;
        }
        for (const char *disk : {"a", "b"}) {
            if (how != Ending::silence) add(returns + round * 3 / 2, disk, how == Ending::finish ? 6 : rounds);
        }
        scene.run();
        EXPECT_GT(best, 0U);
        EXPECT_GE(scene.best_on_disks(0), best) << "a save has destroyed the better model";
        if (how != Ending::finish) scene.expect_all_trained(0);
    }
}

TEST_P(Fleet, FurtherCheckpointWinsUnlessTheRunIsForgotten) {
    for (const bool forgets : {false, true}) {
        for (const bool is_empty : {false, true}) {
            Scene scene(settings(), 1, false);
            end(scene, scene.add({.disk = scene.disk("a")}), Ending::kill, seconds(8));
            if (forgets) scene.at(seconds(9), [&] { scene.simulation.command({wire::RunAction::forget, 0}); });
            scene.at(seconds(10), [&] { scene.simulation.restart_master(milliseconds(100)); });
            Peer &first = scene.add({.at = seconds(11), .loads = is_empty ? "" : scene.checkpoint(0, 2)});
            Peer &further = scene.add({.at = seconds(12), .disk = scene.disk("a")});
            scene.run();
            EXPECT_LT(first.joined, milliseconds(11'500));
            EXPECT_TRUE(first.outcome && further.outcome && first.last.lineage == further.last.lineage);
            EXPECT_EQ(further.first_step > 100, !forgets);
            EXPECT_EQ(scene.log.find("It is kept as " + scene.disk("a")) != std::string::npos, forgets);
        }
    }
}

TEST_P(Fleet, MemberClaimsItsRunInTheMiddleOfALongRound) {
    Scene scene(settings(), 1, false);
    scene.limit = std::chrono::hours(2);
    scene.stop(scene.add({.until = 13, .step = seconds(60)}), seconds(485), seconds(498));
    scene.add({.at = seconds(497), .until = 13, .step = seconds(60)});
    scene.run();
    scene.expect_all_trained(0);
}

TEST_P(Fleet, LastHolderServesANewcomerBeforeItLeaves) {
    for (int moment = first_moment(); moment < 24; moment += thinning()) {
        Scene scene(settings(), 1, false);
        const Duration at = seconds(2) + milliseconds(10 * moment);
        Peer &holder = scene.add({});
        scene.add({.at = at, .until = 100});
        end(scene, holder, Ending::notice, at + milliseconds(30));
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_NE(holder.events & PCCL_TRAINER_LEFT, 0U);
    }
}

TEST_P(Fleet, NobodyWaitsForAPeerThatHasFinished) {
    Scene scene(settings(), 1, false);
    for (const std::uint64_t until : {18U, 40U, 80U})
        scene.add({.at = milliseconds(until), .until = until, .min_peers = 3, .has_last_round = true});
    scene.run();
    scene.expect_all_trained(0);
}

TEST_P(Fleet, PeersThatStartTogetherTrainTogether) {
    const std::uint32_t every = is_gossip() ? kEvery : 200;  // gossip admits peers at its exchanges
    for (int late = 1 + 2 * first_moment(); late < 36 && !HasFailure(); late += 2 * thinning()) {
        SCOPED_TRACE(late);
        Scene scene(settings(every), 1, false);
        Peer &first = scene.add({.until = 60, .has_last_round = true});
        scene.add({.at = milliseconds(10), .until = 60, .has_last_round = true});
        Peer &last = scene.add({.at = kStep * late, .until = 60, .has_last_round = true});
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_LE(last.first_step, static_cast<std::uint64_t>(late) + 12);
        EXPECT_EQ(first.model.w, last.model.w);
    }
}

class YoungRun : public Fleet {};

TEST_P(YoungRun, ProgramsThatCountRoundsEndWithOneModel) {
    for (const bool has_last_round : {false, true}) {
        std::set<std::uint64_t> outer_steps;
        for (const int late : {0, 14, 27}) {
            SCOPED_TRACE(late);
            Scene scene(settings(100), 1, false);
            Role role{.until = 200, .has_last_round = has_last_round, .counts_own_steps = true, .gives_length = late == 27};
            role.lingers = seconds(has_last_round && late == 14 ? 5 : 0);
            const Peer &first = scene.add(role);
            role.lingers = {};
            role.at = milliseconds(10) + kStep * late;
            const Peer &second = scene.add(role);
            role.at += 6 * kStep;
            const Peer &third = scene.add(role);
            scene.run();
            scene.expect_all_trained(0);
            for (const Peer *peer : {&first, &second, &third}) {
                EXPECT_TRUE(peer->first_step < 50 && peer->at_join.outer_steps == 0) << peer->first_step;
                EXPECT_TRUE(peer->model.w == first.model.w);
                EXPECT_EQ(peer->at_end.inner_steps, 200U);
                EXPECT_EQ(peer->outer_step_events,
                          first.outer_step_events + (peer != &first && settings().method == pcclMethodStreamingDiLoCo ? 1 : 0))
                    << "only an overlap ends in the further steps";
                outer_steps.insert(peer->at_end.outer_steps);
            }
        }
        EXPECT_EQ(outer_steps.size(), 1U);
    }
}

TEST_P(YoungRun, NewcomerWithWholeRoundsByChanceKeepsItsSteps) {
    for (const bool has_last_round : {false, true}) {
        Scene scene(settings(100), 1, false);
        const Peer &first = scene.add({.until = 116, .has_last_round = has_last_round});
        const Peer &second =
            scene.add({.at = 12 * kStep + kStep / 2, .until = 116, .step = 2 * kStep, .has_last_round = has_last_round});
        scene.run();
        EXPECT_EQ(second.steps, 100U);
        EXPECT_EQ(second.at_end.inner_steps, 116U);
        EXPECT_TRUE(first.model.w == second.model.w);
    }
}

INSTANTIATE_TEST_SUITE_P(Methods, YoungRun,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo},
                                         Case{"Async", pcclMethodAsyncDiLoCo, pcclNewcomersSharePending},
                                         Case{"CO2", pcclMethodCO2, pcclNewcomersResync},
                                         Case{"Streaming", pcclMethodStreamingDiLoCo}, Case{"Sparse", pcclMethodSparse}),
                         [](const auto &test) { return test.param.name; });

TEST_P(Fleet, NewcomerAtTheEndChangesNoResult) {
    std::set<float> results;
    for (const Duration at : {Duration(seconds(9)), Duration(kStep * 61)}) {
        Scene scene(settings(200), 1, false);
        Peer &first = scene.add({.until = 63, .has_last_round = true});
        scene.add({.at = at + kStep, .until = 63, .has_last_round = true});
        scene.run();
        results.insert(first.last.value);
    }
    EXPECT_EQ(results.size(), 1U);
}

TEST_P(Fleet, SupersededMemberKeepsTheFileThatItHasLoaded) {
    Scene scene(settings(), 1, false);
    end(scene, scene.add({.disk = scene.disk("long")}), Ending::kill, seconds(5));
    scene.add({.at = seconds(9), .until = 8, .disk = scene.disk("short")});
    Peer &member = scene.add({.at = seconds(11), .until = 100, .disk = scene.disk("short")});
    scene.add({.at = seconds(12), .until = 100, .disk = scene.disk("long")});
    scene.run();
    EXPECT_EQ(member.last.origin(), 0);
    EXPECT_GT(scene.best_on_disks(1), 0U);
}

TEST_P(Fleet, TrainsWhileTheMasterIsAway) {
    Scene scene(settings(), 1, false);
    Peer &first = scene.add({});
    scene.add({.at = milliseconds(10)});
    scene.at(seconds(3), [&] { scene.simulation.restart_master(seconds(60)); });
    scene.at(seconds(20), [&] { EXPECT_GT(first.last.outer_steps, 50U); });
    scene.run();
    scene.expect_all_trained(0);
}

TEST_P(Fleet, TrainsWhileTheMasterIsSilent) {
    Scene scene(settings(), 1, false);
    Peer &first = scene.add({.until = 400});
    scene.add({.at = milliseconds(10), .until = 400});
    scene.add({.at = seconds(10), .until = 400});
    scene.at(seconds(3), [&] { scene.simulation.pause_master(seconds(12)); });
    scene.at(seconds(14), [&] { EXPECT_GT(first.steps, 150U); });
    scene.run();
    scene.expect_all_trained(0);
}

TEST_P(Fleet, MembersAgreeOnANewcomerWheneverTheMasterEnds) {
    for (int moment = first_moment(); moment < 70 && !HasFailure(); moment += thinning()) {
        SCOPED_TRACE(moment);
        Scene scene(settings(), 1 + static_cast<std::uint64_t>(moment), false);
        const std::uint64_t until = settings().quorum != 0 ? 240 : 120;  // the faster member then sets the pace
        Peer &first = scene.add({.until = until}),
             &second = scene.add({.at = milliseconds(10), .until = until, .step = kStep / 2});
        scene.add({.at = seconds(2), .until = until});
        scene.at(milliseconds(1990 + 7 * moment), [&] { scene.simulation.restart_master(milliseconds(700)); });
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_EQ((first.events | second.events) & PCCL_TRAINER_REJOINED, 0U);
    }
}

TEST_P(Fleet, PeerThatHasWaitedMakesTheCallsOfTheReturningMember) {
    pcclTrainerConfig_t config = settings();
    config.optimize_topology = true;
    Scene scene(config, 1, false);
    scene.stop(scene.add({}), seconds(2), seconds(30));
    scene.add({.at = seconds(20)});
    scene.run();
    scene.expect_all_trained(0);
}

TEST_P(Fleet, NewcomerDuringARepairEndsNobody) {
    for (int round = 3; round < 7 && !HasFailure(); ++round) {  // a repair follows every third round
        SCOPED_TRACE(round);
        Scene scene(settings(), 1, false);
        scene.add({.until = 56});
        scene.add({.at = milliseconds(10), .until = 56, .is_broken = true});
        scene.add({.at = kStep * kEvery * round, .until = 56});
        scene.run();
        scene.expect_all_trained(0);
    }
}

TEST(Description, NamesAndWireSettingsKeepPeersApart) {
    pcclTrainerConfig_t config{};
    train::set_defaults(config, pcclMethodDiLoCo);
    pcclReduceOptions_t options;
    pcclReduceOptionsInit(&options);
    std::set<std::string> seen{train::describe(config)};
    const auto is_new = [&](auto &field, auto value) {
        field = value;
        return seen.insert(train::describe(config)).second;
    };
    EXPECT_FALSE(is_new(config.reduce, &options));
    EXPECT_TRUE(is_new(config.name, "fold 1") && is_new(config.name, "fold 2"));
    EXPECT_TRUE(is_new(config.quantization.algorithm, pcclQuantBlockScale) &&
                is_new(config.quantization.quantized_datatype, pcclInt16));
    EXPECT_FALSE(is_new(options.quantization_block, 32U));
    EXPECT_TRUE(is_new(options.quantization_block, 64U) && is_new(options.error_feedback, true));
    EXPECT_TRUE(is_new(options.algorithm, pcclAlgorithmRing) && is_new(options.on_peer_loss, pcclLossPolicyRepair));
}

INSTANTIATE_TEST_SUITE_P(Methods, Fleet,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo},
                                         Case{"Async", pcclMethodAsyncDiLoCo, pcclNewcomersSharePending},
                                         Case{"CO2", pcclMethodCO2, pcclNewcomersResync},
                                         Case{"Streaming", pcclMethodStreamingDiLoCo}, Case{"Sparse", pcclMethodSparse},
                                         Case{"Gossip", pcclMethodGossip}, Case{"Auto", pcclMethodAutoDiLoCo}),
                         [](const auto &test) { return test.param.name; });

}  // namespace
}  // namespace pccl::sim::lineage
