// Newcomers fetch a large state over several rounds while two members train. A source, a newcomer, all members or the master are
// lost at any moment.
#include <algorithm>
#include <cmath>
#include <deque>

#include <gtest/gtest.h>
#include <pccl/extend.h>

#include "sim/trainers/fetch.h"
#include "sim/trainers/fixture.h"
#include "train/schedule/planner.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::catch_up {
namespace {

using Process = TrainerSimulation::Process;
using std::chrono::milliseconds;

constexpr std::size_t kElements = 2048, kFrozen = 16384, kLargeBytes = 8192;
constexpr std::uint32_t kEvery = 4, kSteps = 64;
constexpr milliseconds kStep{60}, kArrival{700};
constexpr double kRate = 105'000;  // bytes per second of each member
constexpr std::size_t kCounterBytes = sizeof(train::PackedCounters);

struct Program {
    explicit Program(float first) : w(kElements, first), b(kElements, first), frozen(kFrozen, first) {}

    std::vector<float> w, b, frozen;
    Status outcome;
    pcclTrainerStatus_t status{}, at_join{};
    std::uint32_t events = 0;
    Duration longest_step{};
    Duration joined{};  ///< since the start of the simulation
    std::uint64_t spoils_at = UINT64_MAX;

    void live(const pcclTrainerConfig_t &config, Process &process, TrainerSimulation &simulation, Time start) {
        std::unique_ptr<train::Trainer> trainer;
        outcome = train::Trainer::make(config, process.collectives(),
                                       {{"w", w.data(), w.size(), pcclFloat}, {"b", b.data(), b.size(), pcclFloat}}, trainer);
        ASSERT_TRUE(trainer) << outcome.what();
        const pcclTensorInfo_t shared{"frozen", frozen.data(), frozen.size(), pcclFloat, pcclDeviceCpu, false};
        EXPECT_TRUE(trainer->share(&shared, 1));
        const auto use = [&](auto call) {
            const train::Trainer::Use using_it(*trainer);
            outcome = call();
            status = trainer->status();
            events |= status.events;
        };
        use([&] { return trainer->join(); });
        at_join = status;
        joined = simulation.now() - start;
        while (outcome && status.inner_steps < kSteps) {
            process.spend(kStep);
            for (std::size_t i = 0; i < w.size(); ++i) {
                w[i] += 0.01F * std::sin(static_cast<float>(i * process.id().value + status.inner_steps));
                b[i] += 0.01F;
            }
            if (status.inner_steps == spoils_at) b.back() = NAN;
            const Time before = simulation.now();
            use([&] { return trainer->step(false); });
            longest_step = std::max(longest_step, simulation.now() - before);
        }
        if (outcome) use([&] { return trainer->finish(); });
        trainer.reset();
        process.leave();
    }
};

struct Scene {
    std::deque<Program> programs;
    std::vector<Process *> processes;
    TrainerSimulation simulation;
    const Time start = simulation.now();

    Scene(const pcclTrainerConfig_t &config, std::uint64_t seed, std::size_t newcomers, double rate = kRate,
          bool refuses_slow = false)
        : simulation(seed, {}, milliseconds(1), refuses_slow) {
        for (std::size_t i = 0; i < 2 + newcomers; ++i) {
            Program &program = programs.emplace_back(i < 2 ? 1.0F : 7.0F);
            const Duration at = i < 2 ? milliseconds(10 * i) : kArrival + milliseconds(130 * (i - 2));
            processes.push_back(
                &simulation.add(at, [=, this, &program](Process &process) { program.live(config, process, simulation, start); }));
            processes.back()->fetch = std::make_shared<SimulatedFetch>(*processes.back(), kLargeBytes, rate);
        }
    }

    /// `fault` happens once, at the first event from `at` on.
    void run(Duration at = {}, std::function<void()> fault = {}) {
        ASSERT_TRUE(simulation.run(std::chrono::minutes(2), [&] {
            if (fault && simulation.now() - start >= at) std::exchange(fault, {})();
        })) << "a trainer has not ended";
        EXPECT_EQ(simulation.misuse(), "");
    }

    void expect_equal_survivors() const {
        const Program *first = nullptr;
        for (std::size_t i = 0; i < programs.size(); ++i) {
            if (killed.contains(i)) continue;
            const Program &program = programs[i];
            if (!first) first = &program;
            EXPECT_TRUE(program.outcome) << "peer " << i << ": " << program.outcome.what();
            EXPECT_EQ(program.events & PCCL_TRAINER_DIVERGED, 0U) << "peer " << i;
            EXPECT_EQ(program.status.digest, first->status.digest) << "peer " << i;
            EXPECT_TRUE(program.w == first->w && program.b == first->b && program.frozen == first->frozen) << "peer " << i;
        }
    }

    void kill(std::size_t i) {
        killed.insert(i);
        simulation.kill(*processes[i]);
    }
    std::set<std::size_t> killed;
};

class CatchUp : public TrainerTest {
protected:
    static pcclTrainerConfig_t settings() {
        pcclTrainerConfig_t config = defaults(kEvery);
        GetParam().configure(config);
        return config;
    }
    static std::size_t counter_bytes() { return kCounterBytes + (is_adaptive(settings()) ? sizeof(train::Plan) : 0); }
};

TEST_P(CatchUp, OnlyTheCountersAreSentAtTheAdmission) {
    for (const std::uint64_t seed : new_seeds(seeds())) {
        if (HasFailure()) return;
        Scene scene(settings(), seed, 1);
        scene.run();
        scene.expect_equal_survivors();
        const Program &newcomer = scene.programs[2];
        EXPECT_EQ(scene.processes[2]->synchronized_bytes, counter_bytes());
        EXPECT_GT(newcomer.joined, kArrival + 2 * kEvery * kStep) << "the transfer should take several rounds";
        EXPECT_LT(newcomer.at_join.inner_steps, 48U);
        EXPECT_EQ(newcomer.status.contributors, 3U);
        EXPECT_LT(scene.programs[0].longest_step, kStep + kStep / 2);
        EXPECT_EQ(scene.programs[0].status.late, 0U);
        // With equal steps at all peers, a newcomer that counted as zeros would slow the run down.
        Scene alone(settings(), seed, 0);
        alone.run();
        const bool is_linear =
            GetParam().method <= pcclMethodEagerDiLoCo && !settings().sharded && settings().outer_optimizer != pcclOuterAuto;
        EXPECT_TRUE(!is_linear || std::abs(newcomer.b[0] / alone.programs[0].b[0] - 1.0F) < 1e-4F) << newcomer.b[0];
    }
}

TEST_P(CatchUp, SeveralNewcomersStallNobody) {
    Scene scene(settings(), 1, 3, 3 * kRate);
    scene.run();
    scene.expect_equal_survivors();
    for (std::size_t i = 2; i < 5; ++i)
        EXPECT_EQ(scene.processes[i]->synchronized_bytes, counter_bytes()) << "peer " << i;
}

TEST_P(CatchUp, SurvivorsEndWithTheSameBits) {
    for (int moment = 4 * first_moment(); moment < 84 && !HasFailure(); moment += 4 * thinning()) {
        SCOPED_TRACE("moment " + std::to_string(moment));
        const Duration at = kArrival + milliseconds(30 + 23 * moment);
        for (std::size_t victim = 1; victim <= 4; ++victim) {
            SCOPED_TRACE("fault " + std::to_string(victim));
            Scene scene(settings(), 1 + static_cast<std::uint64_t>(moment), 1, 2 * kRate);
            scene.run(at, [&] {
                if (victim <= 2) scene.kill(victim);
                if (victim == 3) scene.simulation.restart_master(milliseconds(100));
                if (victim == 4) scene.simulation.break_link(*scene.processes[0], *scene.processes[2]);
            });
            scene.expect_equal_survivors();
        }
    }
}

INSTANTIATE_TEST_SUITE_P(
    Methods, CatchUp,
    testing::Values(Case{"DiLoCo", pcclMethodDiLoCo}, Case{"Async", pcclMethodAsyncDiLoCo}, Case{"Eager", pcclMethodEagerDiLoCo},
                    Case{"CO2", pcclMethodCO2, pcclNewcomersResync}, Case{"Streaming", pcclMethodStreamingDiLoCo},
                    Case{"Sparse", pcclMethodSparse}, Case{"Auto", pcclMethodDiLoCo, pcclNewcomersDrain, automatic},
                    Case{"AsyncAuto", pcclMethodAsyncDiLoCo, pcclNewcomersDrain, automatic},
                    Case{"StreamingAuto", pcclMethodStreamingDiLoCo, pcclNewcomersDrain, automatic},
                    Case{"SparseAuto", pcclMethodSparse, pcclNewcomersDrain, automatic}, Case{"AutoDiLoCo", pcclMethodAutoDiLoCo},
                    Case{"Weighted", pcclMethodDiLoCo, pcclNewcomersDrain, [](pcclTrainerConfig_t &c) { c.weighted = true; }},
                    Case{"Sharded", pcclMethodAsyncDiLoCo, pcclNewcomersDrain, [](pcclTrainerConfig_t &c) { c.sharded = true; }},
                    Case{"Quorum", pcclMethodDiLoCo, pcclNewcomersDrain, [](pcclTrainerConfig_t &c) { c.quorum = 2; }}),
    [](const auto &test) { return test.param.name; });

pcclTrainerConfig_t diloco() {
    pcclTrainerConfig_t config{};
    train::set_defaults(config, pcclMethodDiLoCo);
    config.sync_every = kEvery;
    config.rejoin_ms = 0;
    return config;
}

/// Two members send 7.5 kB/s each. The simulator counts whole notes, so a short measurement can be higher.
void expect_rate_after(const std::string &words, const std::string &text) {
    ASSERT_NE(text.find(words), std::string::npos) << text;
    const double kb_per_s = std::stod(text.substr(text.find(words) + words.size()));
    EXPECT_TRUE(kb_per_s > 12 && kb_per_s < 24) << text;
}

TEST(CatchUpEnds, SlowNewcomerLearnsTheRatesAndJoins) {
    std::string log;
    pcclSetLogReceiver([](int, const char *text, void *to) { *static_cast<std::string *>(to) += text; }, &log);
    Scene scene(diloco(), 1, 1, 7'500);
    scene.run();
    pcclSetLogReceiver(nullptr, nullptr);
    scene.expect_equal_survivors();
    expect_rate_after("cannot catch up in the background: it receives ", log);
    EXPECT_NE(log.find("following them takes 6"), std::string::npos) << log;
    EXPECT_LT(scene.programs[2].at_join.inner_steps, 40U);
}

TEST(CatchUpEnds, RefusedNewcomerEndsAndStallsNobody) {
    pcclTrainerConfig_t config = diloco();
    config.rejoin_ms = 60'000;
    Scene scene(config, 1, 1, 7'500, true);
    scene.run();
    const Status &outcome = scene.programs[2].outcome;
    EXPECT_EQ(outcome.code(), pcclInvalidUsage);
    expect_rate_after("It receives ", outcome.what());
    EXPECT_NE(outcome.what().find("following the members takes 6"), std::string::npos) << outcome.what();
    scene.killed.insert(2);
    scene.expect_equal_survivors();
    EXPECT_LT(scene.programs[0].longest_step, kStep + kStep / 2);
}

TEST(CatchUpEnds, SourceIsLostBeforeAnyHasAnswered) {
    for (int moment = 0; moment < 30 && !HasFailure(); ++moment) {
        SCOPED_TRACE("moment " + std::to_string(moment));
        Scene scene(diloco(), 1, 1, 2 * kRate);
        scene.run(kArrival + milliseconds(moment), [&] {
            scene.kill(1);
            scene.simulation.break_link(*scene.processes[0], *scene.processes[2]);
        });
        scene.expect_equal_survivors();
    }
}

TEST(CatchUpEnds, NewcomerThatCatchesUpIsNotRefused) {
    Scene scene(diloco(), 1, 1, kRate, true);
    scene.run();
    scene.expect_equal_survivors();
    EXPECT_EQ(scene.programs[2].status.contributors, 3U);
}

/// The members make another round before the master offers the newcomer, and its pieces of that round are delayed.
TEST(CatchUpEnds, NewcomerThatHasFallenBehindIsAdmittedLater) {
    Scene scene(diloco(), 1, 1, 200'000);
    scene.processes[2]->fetch->on_current = [&]() -> Duration {
        for (std::size_t member = 0; member < 2; ++member)
            scene.processes[member]->fetch->stall(3 * kEvery * kStep);
        return kEvery * kStep + kStep;
    };
    scene.run();
    scene.expect_equal_survivors();
    EXPECT_FALSE(scene.processes[2]->fetch->on_current);
    EXPECT_EQ(scene.processes[2]->synchronized_bytes, kCounterBytes);
}

TEST(CatchUpEnds, NewcomerOfALostRunKeepsNoMixture) {
    std::set<std::string> ends;
    for (int moment = 0; moment < 8; ++moment) {
        Scene members(diloco(), 1, 1);
        members.run(kArrival + milliseconds(100 * moment), [&] { members.kill(0), members.kill(1); });
        const Program &newcomer = members.programs[2];
        const auto is_all = [](const std::vector<float> &x, float value) {
            return std::ranges::count(x, value) == std::ssize(x);
        };
        if (!newcomer.outcome) {
            EXPECT_EQ(newcomer.outcome.code(), pcclNoSharedStateAvailable);
            EXPECT_NE(newcomer.outcome.what().find("'frozen'"), std::string::npos);
            ends.insert("refused");
            continue;
        }
        EXPECT_EQ(newcomer.at_join.inner_steps, 0U);
        EXPECT_TRUE(is_all(newcomer.b, newcomer.b[0]) && newcomer.b[0] > 7.0F) << "moment " << moment;
        EXPECT_TRUE(is_all(newcomer.frozen, 7.0F));
        ends.insert("untouched");
    }
    EXPECT_EQ(ends.size(), 2U);
}

TEST(CatchUpEnds, MembersThatWaitForPeersAdmitAtOnce) {
    pcclTrainerConfig_t config = diloco();
    config.min_peers = 2;
    Scene scene(config, 1, 1, kRate / 100);
    scene.run(kArrival + milliseconds(100), [&] { scene.kill(1); });
    scene.expect_equal_survivors();
    EXPECT_LT(scene.programs[2].joined, kArrival + milliseconds(600));
}

TEST(LargeState, ContributionThatIsNotFiniteIsLeftOut) {
    Scene scene(diloco(), 1, 0), clean(diloco(), 1, 0);
    scene.programs[1].spoils_at = 21;
    scene.run();
    clean.run();
    scene.expect_equal_survivors();
    EXPECT_EQ(scene.programs[0].status.non_finite_rounds, 1U);
    EXPECT_EQ(scene.programs[0].status.non_finite_tensor, 1U);
    EXPECT_EQ(scene.programs[0].status.outer_steps, clean.programs[0].status.outer_steps);
    EXPECT_NEAR(scene.programs[0].b[0], clean.programs[0].b[0], 1e-4);
}

}  // namespace
}  // namespace pccl::sim::catch_up
