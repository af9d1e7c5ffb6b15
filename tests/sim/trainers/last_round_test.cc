// Three peers finish within a round, and one of them is killed after any message. The tests check that the others end, with the
// same bits and with the steps of the last round.
#include <algorithm>
#include <array>

#include <gtest/gtest.h>

#include "sim/trainers/fixture.h"
#include "sim/trainers/simulation.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::last_round {
namespace {

using Process = TrainerSimulation::Process;

constexpr std::size_t kPeers = 3, kNobody = kPeers;
constexpr std::uint64_t kSteps = 3;

struct Program {
    std::vector<float> w = std::vector<float>(64, 0.0F), b = w;
    Status outcome;
    PeerId id;
    bool joined = false;
    std::uint64_t inner_steps = 0;

    void live(const pcclTrainerConfig_t &config, Process &process, float speed) {
        std::unique_ptr<train::Trainer> trainer;
        outcome = train::Trainer::make(config, process.collectives(),
                                       {{"w", w.data(), w.size(), pcclFloat}, {"b", b.data(), b.size(), pcclFloat}}, trainer);
        ASSERT_TRUE(trainer) << outcome.what();
        outcome = trainer->join();
        id = process.id();
        joined = true;
        for (std::uint64_t step = 0; step < kSteps && outcome; ++step) {
            process.spend(std::chrono::milliseconds(static_cast<int>(5 * speed)));
            for (std::size_t i = 0; i < w.size(); ++i)
                b[i] = w[i] += speed;
            outcome = trainer->step(false);
        }
        if (outcome) outcome = trainer->finish(true);
        inner_steps = trainer->status().inner_steps;
        trainer.reset();
        process.leave();
    }
};

/// Kills `victim` after this number of messages since all peers have joined. Returns the number of those messages.
std::uint64_t expect_same_end(const pcclTrainerConfig_t &config, std::uint64_t seed, std::size_t victim, std::uint64_t after) {
    SCOPED_TRACE("seed " + std::to_string(seed) + ", peer " + std::to_string(victim) + ", message " + std::to_string(after));
    std::array<Program, kPeers> programs;
    TrainerSimulation simulation(seed, {}, std::chrono::milliseconds(1));
    std::vector<Process *> processes;
    processes.reserve(kPeers);
    for (std::size_t i = 0; i < kPeers; ++i) {
        processes.push_back(&simulation.add(std::chrono::milliseconds(10 * i), [&, i](Process &process) {
            programs[i].live(config, process, static_cast<float>(i + 1));
        }));
    }
    std::uint64_t first = 0;
    EXPECT_TRUE(simulation.run(std::chrono::minutes(5), [&] {
        if (!std::ranges::all_of(programs, &Program::joined))
            first = simulation.messages();
        else if (victim != kNobody && !processes[victim]->dead() && simulation.messages() >= first + after)
            simulation.kill(*processes[victim]);
    })) << "a trainer has not ended";
    EXPECT_EQ(simulation.misuse(), "");
    // In gossip, the first peer sends the mean. If it is lost meanwhile, only some of the others have it.
    const bool may_differ = train::traits_of(config).is_gossip() && victim != kNobody &&
                            programs[victim].id == std::ranges::min(programs, {}, &Program::id).id;
    const Program &survivor = programs[(victim + 1) % kPeers];
    for (std::size_t i = 0; i < kPeers; ++i) {
        if (i == victim) continue;
        EXPECT_TRUE(programs[i].outcome) << programs[i].outcome.what();
        EXPECT_EQ(programs[i].inner_steps, kSteps);
        EXPECT_TRUE(programs[i].w.front() > 0.0F && programs[i].b.back() > 0.0F) << "the steps were discarded";
        EXPECT_TRUE(may_differ || (programs[i].w == survivor.w && programs[i].b == survivor.b)) << "peer " << i;
    }
    return simulation.messages() - first;
}

class LastRound : public TrainerTest {};

TEST_P(LastRound, SurvivorsEndWithTheSameBits) {
    pcclTrainerConfig_t config = defaults(8);
    config.min_peers = kPeers;
    for (const std::uint64_t seed : new_seeds(seeds())) {
        if (HasFailure()) return;
        const std::uint64_t messages = expect_same_end(config, seed, kNobody, 0);
        for (std::uint64_t after = 0; after < messages && !HasFailure(); ++after)
            expect_same_end(config, seed, (after + seed) % kPeers, after);
    }
}

INSTANTIATE_TEST_SUITE_P(Methods, LastRound,
                         testing::Values(Case{"Eager", pcclMethodEagerDiLoCo}, Case{"Streaming", pcclMethodStreamingDiLoCo},
                                         Case{"Gossip", pcclMethodGossip}, Case{"PushSum", pcclMethodPushSum}),
                         [](const auto &test) { return test.param.name; });

}  // namespace
}  // namespace pccl::sim::last_round
