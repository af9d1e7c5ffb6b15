// Trainers whose programs are late. One program hangs at any time, and one peer can be killed. The tests check that the
// others do not wait for it, that its steps are neither lost nor counted twice, and that all peers end with the same bits.
#include <algorithm>
#include <cmath>
#include <type_traits>

#include <gtest/gtest.h>

#include "sim/trainers/fixture.h"
#include "sim/trainers/simulation.h"
#include "unit/train_local_training.h"

namespace pccl::sim {
namespace {

using std::chrono::milliseconds;
using train::Log;
using train::Trainer;
using train::Values;

constexpr std::size_t kPeers = 3, kElements = 600;
constexpr int kLate = 2;
constexpr float kRate = 0.5F;
constexpr std::uint64_t kSteps = 40;  // ten rounds
constexpr milliseconds kInnerStep{5}, kGrace{20}, kHang{500};

/// An outer step. The parameters of all elements are equal.
struct Round {
    float after = 0.0F;
    std::uint32_t contributions = 0;
};

struct Outcome {
    std::map<int, Log> logs;
    std::map<int, std::uint64_t> contributed;  ///< by peer: inner steps until its last contribution
    std::map<std::uint64_t, Round> rounds;     ///< by outer step
    std::map<int, Duration> ended_at;
    std::uint64_t messages = 0;
    std::string misuse;
    bool ended = false;

    std::uint64_t all_contributed() const {
        std::uint64_t sum = 0;
        for (const auto &[id, steps] : contributed)
            sum += steps;
        return sum;
    }

    /// The steps that the outer parameters contain.
    double moved() const {
        double sum = 0.0;
        float before = 0.0F;
        for (const auto &[step, round] : rounds) {
            sum += static_cast<double>(round.after - before) * round.contributions;
            before = round.after;
        }
        return sum / kRate;
    }
};

struct Script {
    std::uint64_t seed = 1;
    milliseconds hangs_at{40};  ///< time at which the late program hangs, for kHang
    milliseconds slow{5};       ///< time of an inner step of the late program
    bool asks = false;          ///< programs ask is_due() after each step, and again before the next
    std::uint64_t steps = kSteps;
    std::size_t victim = kPeers;  ///< is killed after a message
    std::uint64_t killed_after = ~std::uint64_t{0};
};

/// A program whose inner steps add 1 to each parameter.
class Program {
public:
    Program(int id, const pcclTrainerConfig_t &config, const Script &script, Outcome &run)
        : id_(id), config_(config), script_(script), run_(run), log_(run.logs[id]) {}

    void live(TrainerSimulation &simulation, TrainerSimulation::Process &process) {
        log_.outcome = Trainer::make(config_, process.collectives(), {{"w", w_.data(), w_.size(), pcclFloat}}, trainer_);
        ASSERT_TRUE(trainer_) << log_.outcome.what();
        log_.outcome = use([](Trainer &t) { return t.join(); });
        std::uint64_t made = 0;
        bool has_hung = id_ != kLate || script_.hangs_at == milliseconds(0);
        while (log_.outcome && status().inner_steps < script_.steps) {
            process.spend(id_ == kLate ? script_.slow : kInnerStep);
            if (!has_hung && simulation.now() >= Time(script_.hangs_at)) {
                process.spend(kHang);
                has_hung = true;
            }
            for (float &w : w_)
                w += 1.0F;
            ++made;
            if (script_.asks) use([](Trainer &t) { return t.is_due(); });
            log_.outcome = use([](Trainer &t) { return t.step(false); });
            note(made);
            if (script_.asks) use([](Trainer &t) { return t.is_due(); });
        }
        if (log_.outcome) log_.outcome = use([](Trainer &t) { return t.finish(); });
        if (log_.outcome) {
            note(run_.contributed[id_]);  // steps after the last contribution are dropped
            log_.final = w_;
        }
        log_.status = status();
        trainer_.reset();
        run_.ended_at[id_] = simulation.now().since_origin;
        process.leave();
    }

private:
    template <class Call> std::invoke_result_t<Call, Trainer &> use(Call call) {
        const Trainer::Use used(*trainer_);
        return call(*trainer_);
    }
    pcclTrainerStatus_t status() {
        return use([](Trainer &t) { return t.status(); });
    }

    /// After a contribution the parameters are the outer parameters.
    void note(std::uint64_t made) {
        Values outer(kElements);
        use([&](Trainer &t) { EXPECT_TRUE(t.outer_parameters(0, outer.data())); });
        const auto now = status();
        log_.events |= now.events;
        if (!log_.outcome || (now.events & PCCL_TRAINER_OUTER_STEP) == 0) return;
        run_.rounds[now.outer_steps] = {outer.front(), now.contributors - now.late};
        if (w_ == outer) run_.contributed[id_] = made;
    }

    const int id_;
    const pcclTrainerConfig_t &config_;
    const Script &script_;
    Outcome &run_;
    Log &log_;
    Values w_ = Values(kElements, 0.0F);
    std::unique_ptr<Trainer> trainer_;
};

Outcome train_with(const pcclTrainerConfig_t &config, const Script &script) {
    Outcome run;
    NetworkOptions network;
    network.delay_max = milliseconds(4);
    TrainerSimulation simulation(script.seed, network, milliseconds(1));
    std::vector<TrainerSimulation::Process *> processes;
    for (std::size_t i = 0; i < kPeers; ++i) {
        const int id = static_cast<int>(i);
        run.logs[id];
        processes.push_back(&simulation.add(milliseconds(0), [&, id](TrainerSimulation::Process &process) {
            Program(id, config, script, run).live(simulation, process);
        }));
    }
    run.ended = run_and_kill(simulation, processes, script.victim, script.killed_after);
    run.messages = simulation.messages();
    run.misuse = simulation.misuse();
    return run;
}

void expect_same_end(const Outcome &run, const Script &script) {
    SCOPED_TRACE("seed " + std::to_string(script.seed) + ", late after " + std::to_string(script.hangs_at.count()) +
                 " ms, peer " + std::to_string(script.victim) + " killed after message " + std::to_string(script.killed_after));
    EXPECT_TRUE(run.ended) << "a trainer has not ended";
    EXPECT_EQ(run.misuse, "");
    const Log *first = nullptr;
    for (const auto &[id, log] : run.logs) {
        if (static_cast<std::size_t>(id) == script.victim) continue;
        EXPECT_TRUE(log.outcome) << "peer " << id << ": " << log.outcome.what();
        EXPECT_EQ(log.events & (PCCL_TRAINER_DIVERGED | PCCL_TRAINER_NON_FINITE), 0U) << "peer " << id;
        if (!first) first = &log;
        if (id != kLate) {
            EXPECT_EQ(first->final, log.final) << "peer " << id;
        }
    }
}

class Late : public TrainerTest {
protected:
    /// With other methods, the outer parameters do not move by the mean of the contributions.
    static bool counts_steps() {
        const auto method = config().method;
        return !config().weighted && method != pcclMethodEagerDiLoCo && method != pcclMethodCO2 &&
               config().outer_optimizer != pcclOuterAuto;
    }
    static pcclTrainerConfig_t config() {
        auto config = defaults(4);
        config.min_peers = kPeers;
        config.outer_optimizer = pcclOuterSgd;
        config.outer_learning_rate = kRate;
        config.outer_momentum = 0.0F;
        config.quorum = 2;
        config.grace_ms = kGrace.count();
        GetParam().configure(config);
        return config;
    }
};

TEST_P(Late, ProgramHoldsNobodyUpAndItsStepsCountOnce) {
    for (const std::uint64_t seed : new_seeds(seeds())) {
        const Duration undisturbed = train_with(config(), Script{seed, milliseconds(0)}).ended_at.at(0);
        for (milliseconds at{15 + first_moment()}; at <= milliseconds(60); at += milliseconds(thinning())) {
            const Script script{.seed = seed, .hangs_at = at, .asks = at.count() % 2 == 0};
            const Outcome run = train_with(config(), script);
            expect_same_end(run, script);
            EXPECT_GE(run.logs.at(kLate).status.rounds_missed, 1U);
            EXPECT_NE(run.logs.at(kLate).events & PCCL_TRAINER_MISSED_ROUND, 0U);
            EXPECT_LT(run.ended_at.at(0), undisturbed + kHang / 2) << "the others have waited for the late program";
            if (counts_steps()) {
                EXPECT_NEAR(run.moved(), static_cast<double>(run.all_contributed()), 0.01)
                    << "late after " << at.count() << " ms";
            }
            if (HasFailure()) return;
        }
    }
}

/// A program that needs three times as long for a step ends its rounds early and contributes to each.
TEST_P(Late, SlowProgramContributesTheStepsThatItHasMade) {
    const Duration undisturbed = train_with(config(), Script{.hangs_at = milliseconds(0)}).ended_at.at(0);
    const Script script{.hangs_at = milliseconds(0), .slow = 3 * kInnerStep};
    const Outcome run = train_with(config(), script);
    expect_same_end(run, script);
    EXPECT_EQ(run.logs.at(kLate).status.rounds_missed, 0U);
    if (config().sync_every > 1) {
        EXPECT_LT(run.ended_at.at(0), undisturbed + kSteps * kInnerStep) << "the others have waited for the slow program";
    }
    if (counts_steps()) {
        EXPECT_NEAR(run.moved(), static_cast<double>(run.all_contributed()), 0.01);
    }
}

/// An average takes many inner steps at first, so rounds become longer. Members with other rounds would hang.
TEST_P(Late, RoundsGrowUntilAveragesTakeTheirShare) {
    auto config = Late::config();
    config.communication_share = 0.2F;
    const Script script{.hangs_at = milliseconds(700), .steps = 1000};
    const Outcome run = train_with(config, script);
    expect_same_end(run, script);
    const auto &status = run.logs.at(0).status;
    const double seconds = std::chrono::duration<double>(run.ended_at.at(0)).count();
    EXPECT_LT(status.outer_steps, script.steps / 5);
    EXPECT_LT(status.communicating_s / seconds, 0.4);
    EXPECT_GT(status.communicating_s / seconds, 0.05);
}

TEST_P(Late, AllEndAlikeWhereverAPeerIsKilled) {
    auto config = Late::config();
    config.min_peers = 1;
    Script script{.hangs_at = milliseconds(30)};
    const auto messages = train_with(config, script).messages;
    for (script.killed_after = 1 + 3 * first_moment(); script.killed_after <= messages && !HasFailure();
         script.killed_after += 3 * thinning()) {
        script.victim = script.killed_after / 3 % kPeers;
        expect_same_end(train_with(config, script), script);
    }
}

void every_step(pcclTrainerConfig_t &config) { config.sync_every = 1; }
void weighted(pcclTrainerConfig_t &config) { config.weighted = true; }
void heavy_ball(pcclTrainerConfig_t &config) { config.outer_optimizer = pcclOuterHeavyBall; }
void sharded(pcclTrainerConfig_t &config) { config.sharded = true; }
void sends_all(pcclTrainerConfig_t &config) {  // the average is then that of DiLoCo
    config.sparse_keep = 4096;
    config.sparse_bits = 32;
    config.error_decay = 1.0F;
}

INSTANTIATE_TEST_SUITE_P(Methods, Late,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo},
                                         Case{"EveryStep", pcclMethodDiLoCo, pcclNewcomersDrain, every_step},
                                         Case{"WeightedDiLoCo", pcclMethodDiLoCo, pcclNewcomersDrain, weighted},
                                         Case{"ShardedDiLoCo", pcclMethodDiLoCo, pcclNewcomersDrain, sharded},
                                         Case{"Sparse", pcclMethodSparse, pcclNewcomersDrain, sends_all},
                                         Case{"AsyncAuto", pcclMethodAsyncDiLoCo, pcclNewcomersDrain, automatic},
                                         Case{"Async", pcclMethodAsyncDiLoCo}, Case{"Eager", pcclMethodEagerDiLoCo},
                                         Case{"CO2", pcclMethodCO2, pcclNewcomersDrain, heavy_ball}),
                         [](const auto &of) { return of.param.name; });

}  // namespace
}  // namespace pccl::sim
