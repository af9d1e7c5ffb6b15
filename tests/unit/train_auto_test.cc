// pcclOuterAuto: its rule against a reference, a peer that is alone, and outliers.
#include <cmath>
#include <functional>
#include <numeric>
#include <random>

#include "device/outer_element.h"
#include "train/average/outliers.h"
#include "train/compute/angle.h"
#include "train/compute/auto_rule.h"
#include "train/compute/squares.h"
#include "train/simd/vector.h"
#include "unit/train_local_training.h"

namespace pccl::train::automatic {
namespace {

using testing::HasSubstr;

struct Variant {
    const char *name;
    pcclMethod_t method;
    void (*change)(pcclTrainerConfig_t &) = [](pcclTrainerConfig_t &) {};
};

const std::vector<Variant> kVariants = {
    {"DiLoCo", pcclMethodDiLoCo},
    {"sharded", pcclMethodDiLoCo, [](pcclTrainerConfig_t &c) { c.sharded = true; }},
    {"weighted", pcclMethodDiLoCo, [](pcclTrainerConfig_t &c) { c.weighted = true; }},
    {"streaming", pcclMethodStreamingDiLoCo},
    {"long overlap", pcclMethodStreamingDiLoCo, [](pcclTrainerConfig_t &c) { c.overlap_steps = 7; }},
    {"sparse", pcclMethodSparse},
    {"async", pcclMethodAsyncDiLoCo},
    {"weighted eager", pcclMethodEagerDiLoCo, [](pcclTrainerConfig_t &c) { c.weighted = true; }},
    {"sharded CO2", pcclMethodCO2, [](pcclTrainerConfig_t &c) { c.sharded = true; }},
};

std::map<int, Log> run(const Variant &variant, int peers, std::uint64_t steps, Inner inner = descend) {
    LocalTraining training(variant.method);
    training.config.outer_optimizer = pcclOuterAuto;
    variant.change(training.config);
    training.steps = steps;
    training.inner = std::move(inner);
    auto logs = training.train(peers);
    expect_parity(logs);
    for (const auto &[id, log] : logs)
        EXPECT_TRUE(log.outcome) << log.outcome.what();
    return logs;
}

/// Peers with one optimum, whose steps are noisy.
void wander(Values &w, int id, std::uint64_t step) {
    std::mt19937_64 random(100 * step + static_cast<std::uint64_t>(id));
    for (std::size_t i = 0; i < w.size(); ++i)
        w[i] -= 0.02F * (w[i] - target(0, i)) + 1e-5F * static_cast<float>(static_cast<int>(random() % 2001) - 1000);
}

/// Peers with a number from `first` on make steps that are 1000 times too large, in the tenth round.
Inner faulty_from(int first) {
    return [first](Values &w, int id, std::uint64_t step) {
        const Values before = w;
        wander(w, id, step);
        for (std::size_t i = 0; i < w.size() && id >= first && step == 92; ++i)
            w[i] += 1000.0F * (w[i] - before[i]);
    };
}

double distance(const Values &a, const Values &b) { return std::sqrt(squared_distance(a.data(), b.data(), a.size())); }

TEST(Auto, DiLoCoFollowsTheDocumentedRule) {
    const auto outer = run(kVariants.front(), 4, 800, wander).at(0).outer;
    Values start(40), momentum(40);
    for (std::size_t i = 0; i < start.size(); ++i)
        start[i] = 0.5F + 0.125F * static_cast<float>(i % 11);
    double last_size = 0.0, trust = 0.0;
    for (std::uint64_t round = 0; round < 80; ++round) {
        Values mean(start.size());
        double squares = 0.0;
        for (int id = 0; id < 4; ++id) {
            Values w = start;
            for (std::uint64_t step = 10 * round; step < 10 * round + 10; ++step)
                wander(w, id, step);
            squares += std::pow(distance(start, w), 2) / 4;
            for (std::size_t i = 0; i < w.size(); ++i)
                mean[i] += (start[i] - w[i]) / 4;
        }
        const double size = std::sqrt(squares), growth = round == 0 ? 1.0 : std::min(1.1, size / last_size);
        const double memory = 280 * std::pow(std::min(1.0, static_cast<double>(round + 1) / 68), 3);
        const double noise = std::min(1.0, (squares / std::pow(distance(mean, Values(40)), 2) - 1) / 3);
        const double lengths = distance(mean, Values(40)) * distance(momentum, Values(40));
        const double cosine = round == 0 ? 0.0
                                         : std::inner_product(mean.begin(), mean.end(), momentum.begin(), 0.0) / lengths -
                                               0.66 * noise * std::sqrt(10 / (10 + memory));
        const double lasting = std::max(0.1, memory / (memory + 10)), u = std::min(1.0, lasting * growth);
        trust = std::clamp(trust + std::min(10.0 / 408, 0.2 * cosine), 0.0, 1.0);
        const double push =
            std::min(1.0, trust * (1 + cosine)) * std::min({lasting, 11 * (1 - lasting), 21.0 / 45}) * std::min(1.0, growth);
        for (std::size_t i = 0; i < start.size(); ++i) {
            momentum[i] = static_cast<float>(u * momentum[i] + mean[i]);
            EXPECT_NEAR(outer.at(round + 1)[i], start[i] - mean[i] - push * momentum[i], 2e-4) << "round " << round;
        }
        start = outer.at(round + 1);
        last_size = size;
    }
}

TEST(Auto, PeerThatIsAloneTrainsAsWithoutTheLibrary) {
    for (const Variant &variant : kVariants) {
        Values plain;
        const auto inner = [&](Values &w, int id, std::uint64_t step) {
            if (step == 0) plain = w;
            EXPECT_LT(distance(w, plain), 1e-4) << variant.name << " before step " << step;
            wander(w, id, step);
            wander(plain, id, step);
        };
        EXPECT_GE(run(variant, 1, 100, inner).at(0).status.outer_steps, 10U);
    }
}

TEST(Auto, LongPlannedRunKeepsItsPushUnlessItOvershoots) {
    pcclTrainerConfig_t config;
    ASSERT_EQ(pcclTrainerConfigInit(&config, pcclMethodAutoDiLoCo), pcclSuccess);
    config.outer_optimizer = pcclOuterAuto;
    const auto push = [&](double cosine, double step, double end) {
        AverageMeasures measures{4, 1, 1};
        measures.peer_square = 4;
        measures.cosine = cosine;
        return AutoRule(config)
            .factors({}, 0, measures, {.step = step, .end = end, .round = 25, .overlap = 2, .has_short_rounds = true})
            .push;
    };
    EXPECT_GT(push(-0.05, 2000, 4000), 0.0F);
    EXPECT_EQ(push(-0.15, 2000, 4000), 0.0F);
    EXPECT_EQ(push(-0.05, 900, 4000), 0.0F);
    EXPECT_EQ(push(-0.05, 2000, 0), 0.0F) << "without an end, the push never fades";
}

TEST(Auto, MethodsThatAreOneRoundLateHaveTheSameBits) {
    const Values async = run({"", pcclMethodAsyncDiLoCo}, 3, 100, wander).at(0).final;
    EXPECT_EQ(run({"", pcclMethodEagerDiLoCo}, 3, 100, wander).at(0).final, async);
    EXPECT_EQ(run({"", pcclMethodCO2}, 3, 100, wander).at(0).final, async);
}

/// In the sharpest directions of a loss, one round takes a peer to the optimum.
TEST(Auto, IsStableIfARoundRemovesTheWholeError) {
    const auto jump = [](Values &w, int id, std::uint64_t) {
        for (std::size_t i = 0; i < w.size(); ++i)
            w[i] += 0.7F * (target(0, i) + (static_cast<int>(i) % 8 == id ? 0.5F : 0.0F) - w[i]);
    };
    for (const Variant &variant : kVariants) {
        for (const int peers : {2, 8}) {
            const Values final = run(variant, peers, 800, jump).at(0).final;
            for (std::size_t i = 0; i < final.size(); ++i)
                EXPECT_NEAR(final[i], target(0, i) + (static_cast<int>(i) % 8 < peers ? 0.5 / peers : 0.0),
                            variant.method == pcclMethodSparse ? 0.5 : 0.1)
                    << variant.name << ", " << peers << " peers";
        }
    }
}

TEST(Outlier, IsClippedAndNamedAtAllPeers) {
    for (const Variant &variant : kVariants) {
        SCOPED_TRACE(variant.name);
        const auto sound = run(variant, 3, 120, wander), faulty = run(variant, 3, 120, faulty_from(2));
        EXPECT_EQ(sound.at(0).status.outlier_rounds, 0U);
        EXPECT_LT(distance(run(variant, 2, 120, faulty_from(1)).at(0).final, run(variant, 2, 120, wander).at(0).final), 0.5)
            << "the earlier rounds decide between two peers";
        for (const auto &[id, log] : faulty) {
            EXPECT_EQ(log.status.outlier_rounds, variant.method == pcclMethodStreamingDiLoCo ? 2U : 1U);
            EXPECT_EQ(log.status.outlier_peer, 3U);
            EXPECT_EQ(log.events & (PCCL_TRAINER_OUTLIER | PCCL_TRAINER_NON_FINITE), PCCL_TRAINER_OUTLIER);
            EXPECT_FALSE(log.status.left_out);
            EXPECT_LT(distance(log.final, sound.at(0).final), 0.5);
        }
    }
}

TEST(Outlier, MinorityIsClippedTogether) {
    const auto sound = run(kVariants.front(), 5, 120, wander), faulty = run(kVariants.front(), 5, 120, faulty_from(3));
    EXPECT_EQ(faulty.at(0).status.outlier_rounds, 1U);
    EXPECT_EQ(faulty.at(0).status.outlier_peer, 5U);
    EXPECT_LT(distance(faulty.at(0).final, sound.at(0).final), 0.5);
}

TEST(Outlier, PeersThatHardlyMoveExcludeNobody) {
    for (const float pace : {0.0F, 1e-3F}) {
        const auto inner = [pace](Values &w, int id, std::uint64_t) {
            for (float &x : w)
                x += id < 2 ? 0.01F * pace : 0.01F;
        };
        EXPECT_EQ(run(kVariants.front(), pace == 0.0F ? 3 : 4, 30, inner).at(0).status.outlier_rounds, 0U);
    }
}

TEST(Outlier, PeerThatHasNotMovedJoinsAMajority) {
    const auto inner = [](Values &w, int id, std::uint64_t) { w[0] += id == 0 ? 0.0F : id == 1 ? 1.0F : 1000.0F; };
    EXPECT_EQ(run(kVariants.front(), 3, 10, inner).at(0).status.outlier_peer, 3U);
}

TEST(Auto, MomentumEndsWhenNoPeerMoves) {
    const auto inner = [](Values &w, int id, std::uint64_t step) { w[static_cast<std::size_t>(id)] += step < 220 ? 1.0F : 0.0F; };
    const auto outer = run(kVariants.front(), 3, 260, inner).at(0).outer;
    EXPECT_EQ(outer.at(26), outer.at(22));
}

TEST(Outlier, PeerWithNewDataGetsInAndAWrongOneDoesNot) {
    for (const Variant &variant : kVariants) {
        for (const float goal : {10.0F, 1e5F}) {
            const auto inner = [goal](Values &w, int id, std::uint64_t step) {
                for (const std::size_t i : {0U, 39U})  // one of each fragment
                    w[i] += 0.2F * (10.0F + 1e-3F * static_cast<float>(id * id) - w[i]);
                if (id == 2 && step >= 150) w[1] += 0.2F * (goal - w[1]);
            };
            const Log log = run(variant, 3, 600, inner).at(0);
            EXPECT_GT(log.status.outlier_rounds, 0U) << variant.name;
            EXPECT_NEAR(log.final[1], 10.0, goal == 10.0F ? 1.0 : 100.0) << variant.name;
        }
    }
}

TEST(Outlier, OneOfTwoThatKeepsMovingFurtherIsAccepted) {
    const auto inner = [](Values &w, int id, std::uint64_t step) {
        w[static_cast<std::size_t>(id)] += id == 1 && step >= 20 ? 20.0F : 1.0F;
    };
    EXPECT_THAT(run(kVariants.front(), 2, 300, inner).at(0).status.outlier_rounds, testing::AnyOf(1U, 2U, 3U));
}

TEST(Outlier, WrongPeerStaysOutWhileTheRateFalls) {
    const auto inner = [](Values &w, int id, std::uint64_t step) {
        w[static_cast<std::size_t>(id)] += std::pow(0.97F, static_cast<float>(step)) * (id == 2 ? 1000.0F : 1.0F);
    };
    const Values final = run(kVariants.front(), 3, 300, inner).at(0).final;
    EXPECT_EQ(final[2], 0.75F);
}

TEST(Outlier, EarlierRoundsDecideAmongFew) {
    const NormHistory history{.last = {1.0, 10}, .peak = {5.0, 10}};
    EXPECT_EQ(OutlierVote::usual_among_few({1.0, 10}, {9.0, 10}, history), 1.0);
    EXPECT_EQ(OutlierVote::usual_among_few({1.0, 10}, {9.0, 10}, {}), 0.0);
    EXPECT_EQ(OutlierVote::usual_among_few({80.0, 10}, {90.0, 10}, history), 0.0) << "the learning rate has risen";
    EXPECT_EQ(OutlierVote::usual_among_few({0.01, 10}, {1.0, 10}, history), 0.0) << "a newcomer warms up";
    EXPECT_EQ(OutlierVote::usual_among_few({39.0, 10}, {39.0, 10}, history), 0.0);
    EXPECT_EQ(OutlierVote::usual_among_few({41.0, 10}, {41.0, 10}, history), 1.0);
    EXPECT_EQ(scale_to({HUGE_VAL, 1}, 1.0), 0.0F);
}

TEST(Auto, PushNeedsDifferentContributionsAndStepsAhead) {
    pcclTrainerConfig_t config;
    set_defaults(config, pcclMethodDiLoCo);
    config.outer_optimizer = pcclOuterAuto;
    const Counters released{.inner_steps = 1000, .history = RuleHistory(MoveNorms{1.0, 1.0})};
    const auto push = [&](const AverageMeasures &measures) { return AutoRule(config).factors(released, 0, measures).push; };
    EXPECT_NEAR(push({4, 1.0, 0.5}), 280.0 / 380, 1e-3);
    EXPECT_NEAR(push({4, 1.0, 0.5, 0.0, 1111}), 140.0 / 380, 1e-3);
    EXPECT_EQ(push({4, 1.0, 0.5, 0.0, 500}), push({4, 1.0, 0.5})) << "the run has passed its stated end";
    EXPECT_EQ(push({4, 1.0, 0.5, 0.0, 1000}) + push({4, 1.0, 0.5, 0.0, 0, true}), 0.0F);
    config.weighted = true;
    EXPECT_NEAR(push({4, 1.0, 0.5, 0.4, 0, false, 5}), 0.1, 1e-3) << "ten rounds of 5 steps are a young run";
    EXPECT_EQ(push({1, 1.0, 0.5}) + push({4, 1.0, 1.0}) + push({4, 1.0, 0.5, -1.0}), 0.0F);
}

TEST(Auto, DelayFollowsTheTimeOfAnAverage) {
    pcclTrainerConfig_t config;
    set_defaults(config, pcclMethodAsyncDiLoCo);
    config.outer_optimizer = pcclOuterAuto;
    const AutoRule rule(config);
    Counters counters;
    AutoRule::applied(counters, 0, {.size = 3.0, .trust_change = 0.25F});
    for (const auto &[seconds, delay] : {std::pair(30.0, 0U), {19.0, 50U}, {1.0, 25U}, {19.0, 25U}, {30.0, 50U}, {41.0, 0U}}) {
        rule.adapt_delay(counters, seconds, 1.0);
        EXPECT_EQ(rule.short_delay(counters), delay) << seconds;
        EXPECT_EQ(counters.history.automatic().trust, 0.25);
    }
}

TEST(Auto, SamplesAreSmallAndCoverTheModelInTurn) {
    std::vector<int> taken(300'001);
    for (std::uint64_t round = 0; round < 5; ++round) {
        const auto sample = sample_of(taken.size(), round);
        EXPECT_LE(sample.size() * sample.front().count, 65536U);
        for (const op::Span span : sample) {
            for (std::size_t i = 0; i < span.count; ++i)
                ++taken.at(span.begin + i);
        }
    }
    EXPECT_THAT(taken, testing::Each(1));
}

TEST(Outlier, MoreStepsExplainALargerNorm) {
    const auto is_far_below = [](Movement own, Movement largest) {
        return OutlierVote(own, largest).ballot()[OutlierVote::kFarBelow] == 1.0;
    };
    EXPECT_TRUE(is_far_below({1.0, 10}, {8.5, 10}));
    EXPECT_FALSE(is_far_below({1.0, 10}, {7.5, 10}));
    EXPECT_FALSE(is_far_below({1.0, 2}, {50.0, 100}));
    EXPECT_FALSE(is_far_below({1.0, 100}, {1.0, 1}));
    EXPECT_TRUE(is_far_below({1.0, 10}, {HUGE_VAL, 10}));
    EXPECT_FALSE(Movement(std::nan(""), 10));
}

TEST(Auto, SumOfSquaresHasTheBitsOfADevice) {
    for (const std::size_t count : {0U, 1U, 63U, 4097U, 65536U, 9'000'001U}) {
        std::mt19937_64 random(count);
        Values x(count), lanes((count + device::kSquareRun - 1) / device::kSquareRun * device::kSquareLanes);
        double exact = 0.0;
        for (float &value : x) {
            value = static_cast<float>(random() % 1000) / 7.0F;
            exact += static_cast<double>(value) * value;
        }
        const device::OuterCall call{
            .op = device::OuterCall::Op::squares, .state = lanes.data(), .gradient = x.data(), .summed = count};
        for (std::size_t lane = 0; lane < lanes.size(); ++lane)
            device::outer_element(call, lane);
        EXPECT_EQ(sum_of_squares(x.data(), count), sum_of_lanes(lanes));
        EXPECT_NEAR(sum_of_lanes(lanes), exact, 1e-5 * exact);
    }
}

TEST(Auto, IsTheDefaultWithoutAnOuterSetting) {
    const auto chosen = [](
                            pcclMethod_t method, const std::function<void(pcclTrainerConfig_t &)> &change = [](auto &) {}) {
        pcclTrainerConfig_t given;
        pcclTrainerConfig_t read;
        EXPECT_EQ(pcclTrainerConfigInit(&given, method), pcclSuccess);
        change(given);
        EXPECT_TRUE(read_config(&given, read));
        return read;
    };
    for (const pcclMethod_t method : {pcclMethodDiLoCo, pcclMethodAsyncDiLoCo, pcclMethodEagerDiLoCo, pcclMethodStreamingDiLoCo,
                                      pcclMethodCO2, pcclMethodSparse, pcclMethodGossip, pcclMethodAutoDiLoCo}) {
        EXPECT_EQ(chosen(method).outer_optimizer, pcclOuterAuto) << method;
        EXPECT_EQ(warning(chosen(method)), "") << method;
    }
    const pcclTrainerConfig_t paper = chosen(pcclMethodDiLoCo, [](auto &c) { c.outer_learning_rate = 0.7F; });
    EXPECT_EQ(paper.outer_optimizer, pcclOuterNesterov);
    EXPECT_EQ(paper.outer_momentum, 0.9F);
    EXPECT_EQ(chosen(pcclMethodCO2, [](auto &c) { c.clip_momentum = 1.0F; }).outer_optimizer, pcclOuterHeavyBall);
}

TEST(Auto, NamesUnusedSettings) {
    pcclTrainerConfig_t config;
    set_defaults(config, pcclMethodCO2);
    config.outer_optimizer = pcclOuterAuto;
    EXPECT_EQ(warning(config), "");
    config.outer_learning_rate = 0.5F;
    EXPECT_THAT(warning(config), HasSubstr("does not use `outer_learning_rate`"));
}

}  // namespace
}  // namespace pccl::train::automatic
