// Programs with a record, a buffer and frozen parameters. Two found a run, one begins to train a frozen parameter, and two more
// join. One peer is killed after any message. The tests check the newcomers' records, the streams, and the final values.
#include <algorithm>
#include <array>
#include <set>

#include <gtest/gtest.h>

#include "sim/trainers/fixture.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::programs {
namespace {

using Process = TrainerSimulation::Process;
using std::chrono::milliseconds;

constexpr std::size_t kPeers = 4, kNobody = kPeers, kElements = 40;
constexpr std::uint64_t kSteps = 47, kNever = UINT64_MAX, kSavedStream = 77;

struct Program {
    milliseconds starts{0};
    std::uint64_t thaws_at = 6, late_at = kNever;
    bool has_record = true;

    std::vector<float> head = std::vector<float>(kElements, 0.0F), tail = head, buffer = head, body = head;
    std::vector<float> base = std::vector<float>(kElements, 5.0F);
    Status outcome;
    train::Introduction introduction;
    std::uint64_t joined_at = kNever, step = 0;
    std::size_t trained = 0;
    std::uint32_t lineage = 0, events = 0, preparations = 0;
    bool is_in_call = true;

    std::unique_ptr<train::Trainer> make(const pcclTrainerConfig_t &config, Process &process) {
        train::FrozenParameters frozen;
        frozen[0] = {"base", "frozen base", pcclFloat, kElements, 0, ""};
        frozen[2] = {"body", "frozen body", pcclFloat, kElements, 0, ""};
        std::unique_ptr<train::Trainer> trainer;
        EXPECT_TRUE(train::Trainer::make(
            config, process.collectives(),
            {{"head", head.data(), kElements, pcclFloat}, {"tail", tail.data(), kElements, pcclFloat}}, trainer, frozen));
        const std::array<pcclTensorInfo_t, 3> shared{{{"frozen base", base.data(), kElements, pcclFloat, pcclDeviceCpu, false},
                                                      {"frozen body", body.data(), kElements, pcclFloat, pcclDeviceCpu, false},
                                                      {"buffer", buffer.data(), kElements, pcclFloat, pcclDeviceCpu, true}}};
        EXPECT_TRUE(trainer->share(shared.data(), shared.size()));
        train::ProgramHooks hooks{[this] { note_hook(); }, {}, kSavedStream};
        if (has_record) hooks.record = [this] { return note_hook(), std::to_string(step); };
        EXPECT_TRUE(trainer->set_program(hooks));
        return trainer;
    }

    void note_hook() {
        EXPECT_TRUE(is_in_call) << "a hook ran outside the program's calls";
        if (joined_at != kNever) ++preparations;
    }

    Status train(train::Trainer &trainer, Process &process, float speed) {
        {
            const train::Trainer::Use use(trainer);
            PCCL_TRY(trainer.join());
            joined_at = step = trainer.status().inner_steps;
            introduction = trainer.introduction();
            lineage = trainer.status().lineage;
        }
        while (step < kSteps) {
            is_in_call = false;
            process.spend(milliseconds(step == late_at ? 450 : 100));
            for (std::size_t i = 0; i < kElements; ++i) {
                head[i] += speed * static_cast<float>(i + 1) / kElements;
                tail[i] -= speed;
                buffer[i] = speed;
                if (step >= thaws_at) body[i] += speed;
            }
            const train::Trainer::Use use(trainer);
            is_in_call = true;
            if (step++ >= thaws_at && trainer.parameters().size() == 2) PCCL_TRY(trainer.thaw(2));
            PCCL_TRY(trainer.step(false));
            step = trainer.status().inner_steps;
            events |= trainer.status().events;
        }
        const train::Trainer::Use use(trainer);
        PCCL_TRY(trainer.finish(true));
        trained = trainer.parameters().size();
        return trainer.make_equal({std::as_writable_bytes(std::span(buffer)), kElements / 2}, milliseconds(5000));
    }
};

/// Kills `victim` after this number of messages. Returns the number of all messages.
std::uint64_t run(const pcclTrainerConfig_t &config, std::uint64_t seed, std::span<Program> programs,
                  std::size_t victim = kNobody, std::uint64_t after = 0) {
    TrainerSimulation simulation(seed, {}, milliseconds(1));
    std::vector<Process *> processes;
    processes.reserve(programs.size());
    for (std::size_t i = 0; i < programs.size(); ++i) {
        processes.push_back(&simulation.add(programs[i].starts, [&, i](Process &process) {
            programs[i].outcome = programs[i].train(*programs[i].make(config, process), process, static_cast<float>(i + 1));
            process.leave();
        }));
    }
    EXPECT_TRUE(run_and_kill(simulation, processes, victim, after)) << "a trainer has not ended";
    EXPECT_EQ(simulation.misuse(), "");
    return simulation.messages();
}

void expect_one_run(const pcclTrainerConfig_t &config, std::span<const Program> programs, std::size_t victim) {
    const bool is_gossip = train::traits_of(config).is_gossip();
    const Program &survivor = programs[victim == 0 ? 1 : 0];
    std::set<std::uint64_t> streams;
    for (std::size_t i = 0; i < programs.size(); ++i) {
        const Program &program = programs[i];
        if (i == victim) continue;
        SCOPED_TRACE("peer " + std::to_string(i) + ", which joined at step " + std::to_string(program.joined_at));
        ASSERT_TRUE(program.outcome) << program.outcome.what();
        ASSERT_EQ(program.lineage, survivor.lineage);
        EXPECT_EQ(program.events & PCCL_TRAINER_DIVERGED, 0U);
        EXPECT_EQ(program.trained, 3U);
        EXPECT_EQ(program.base, Program().base);
        EXPECT_GT(program.body.back(), 0.0F);
        EXPECT_EQ(program.buffer, survivor.buffer);
        // The final average of gossip has equal bits only if its collector lives.
        if (!is_gossip || victim == kNobody) {
            EXPECT_TRUE(program.head == survivor.head && program.body == survivor.body);
        }
        if (!program.has_record) continue;
        EXPECT_TRUE(streams.insert(program.introduction.stream).second) << "two peers have one stream";
        const auto was_member = [&](const Program &other) {
            return other.has_record && other.joined_at < program.joined_at && &other != programs.data() + victim;
        };
        if (std::ranges::none_of(programs, was_member)) continue;
        EXPECT_NE(program.introduction.stream, kSavedStream);
        ASSERT_NE(program.introduction.record, "");
        // A quorum can end the round of the source before its program's step.
        EXPECT_LE(program.joined_at - std::stoull(program.introduction.record), config.quorum != 0 ? 3 * config.sync_every : 0U);
    }
}

class Programs : public TrainerTest {
protected:
    static pcclTrainerConfig_t settings() {
        pcclTrainerConfig_t config = defaults(4);
        GetParam().configure(config);
        config.min_peers = 2;
        return config;
    }
};

TEST_P(Programs, SurvivorsShareOneRun) {
    const auto once = [&](std::uint64_t seed, std::size_t victim, std::uint64_t after) {
        SCOPED_TRACE("seed " + std::to_string(seed) + ", victim " + std::to_string(victim) + ", message " +
                     std::to_string(after));
        std::array<Program, kPeers> programs;
        programs[1].thaws_at = 9;
        programs[1].late_at = 17;
        programs[2].starts = milliseconds(300 + 37 * (after % 30));
        programs[2].has_record = after % 3 != 0;
        programs[3].starts = milliseconds(1700);
        const std::uint64_t messages = run(settings(), seed, programs, victim, after);
        expect_one_run(settings(), programs, victim);
        return messages;
    };
    for (const std::uint64_t seed : new_seeds(seeds())) {
        if (HasFailure()) return;
        const std::uint64_t messages = once(seed, kNobody, 0);
        for (std::uint64_t after = seed % 5 + 5 * static_cast<std::uint64_t>(first_moment()); after < messages && !HasFailure();
             after += 5 * static_cast<std::uint64_t>(thinning()))
            once(seed, after % kPeers, after);
    }
}

TEST_P(Programs, EndHasTheMeansOfTheLastRound) {
    const bool has_quorum = settings().quorum != 0;  // which can end the last round of one program as an ordinary one
    std::array<Program, 2> programs;
    programs[0].thaws_at = programs[1].thaws_at = has_quorum ? 1 : kSteps - 1;
    run(settings(), 1, programs);
    expect_one_run(settings(), programs, kNobody);
    if (!has_quorum) {
        EXPECT_NEAR(programs[0].body.front(), 1.5F, GetParam().method == pcclMethodPushSum ? 0.49F : 0.0F);
    }
    EXPECT_EQ(programs[0].buffer.front(), 1.5F);
    EXPECT_TRUE(programs[0].buffer.back() == 1.0F || programs[0].buffer.back() == 2.0F);
    EXPECT_TRUE(programs[0].introduction.stream == kSavedStream || programs[1].introduction.stream == kSavedStream);
}

void with_quorum(pcclTrainerConfig_t &config) {
    config.quorum = 1;
    config.grace_ms = 150;
}
void in_shards(pcclTrainerConfig_t &config) { config.sharded = true; }

INSTANTIATE_TEST_SUITE_P(Methods, Programs,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo},
                                         Case{"ShardedAsync", pcclMethodAsyncDiLoCo, pcclNewcomersSharePending, in_shards},
                                         Case{"EagerAuto", pcclMethodEagerDiLoCo, pcclNewcomersDrain, automatic},
                                         Case{"Sparse", pcclMethodSparse},
                                         Case{"StreamingAuto", pcclMethodStreamingDiLoCo, pcclNewcomersDrain, automatic},
                                         Case{"StreamingQuorum", pcclMethodStreamingDiLoCo, pcclNewcomersDrain, with_quorum},
                                         Case{"ResyncQuorum", pcclMethodAsyncDiLoCo, pcclNewcomersResync, with_quorum},
                                         Case{"GossipAuto", pcclMethodGossip, pcclNewcomersDrain, automatic},
                                         Case{"Gossip", pcclMethodGossip}, Case{"PushSum", pcclMethodPushSum}),
                         [](const auto &test) { return test.param.name; });

class Thawing : public Programs {};

TEST_P(Thawing, OtherParametersKeepTheirBits) {
    std::array<Program, 2> thawed, frozen;
    frozen[0].thaws_at = frozen[1].thaws_at = kNever;
    run(settings(), 1, thawed);
    run(settings(), 1, frozen);
    expect_one_run(settings(), thawed, kNobody);
    EXPECT_EQ(frozen[0].trained, 2U);
    EXPECT_EQ(frozen[0].preparations, 0U) << "only the join needs the frozen tensors";
    EXPECT_EQ(thawed[0].head, frozen[0].head);
    EXPECT_EQ(thawed[0].tail, frozen[0].tail);
}

INSTANTIATE_TEST_SUITE_P(Methods, Thawing,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo},
                                         Case{"Sharded", pcclMethodDiLoCo, pcclNewcomersDrain, in_shards},
                                         Case{"Eager", pcclMethodEagerDiLoCo, pcclNewcomersSharePending},
                                         Case{"ShardedAsync", pcclMethodAsyncDiLoCo, pcclNewcomersSharePending, in_shards}),
                         [](const auto &test) { return test.param.name; });

TEST(FinalValues, SurvivorsAgreeWheneverTheSourceIsLost) {
    pcclTrainerConfig_t config{};
    train::set_defaults(config, pcclMethodDiLoCo);
    config.rejoin_ms = 0;
    config.min_peers = 3;
    const auto once = [&](std::size_t victim, std::uint64_t after) {
        SCOPED_TRACE("victim " + std::to_string(victim) + ", message " + std::to_string(after));
        std::array<Program, 3> programs;
        const std::uint64_t messages = run(config, 1, programs, victim, after);
        expect_one_run(config, programs, victim);
        return messages;
    };
    const std::uint64_t messages = once(kNobody, 0);
    for (std::uint64_t left = 1; left < 60 && !HasFailure(); ++left) {
        for (std::size_t victim = 0; victim < 3; ++victim)
            once(victim, messages - left);
    }
}

}  // namespace
}  // namespace pccl::sim::programs
