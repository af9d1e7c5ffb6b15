// pcclOuterAuto: its rule against a reference, a peer that is alone, and outliers.
#include <cmath>
#include <random>

#include "device/outer_element.h"
#include "train/average/outliers.h"
#include "train/compute/squares.h"
#include "train/compute/vector.h"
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
    const auto outer = run(kVariants.front(), 4, 300, wander).at(0).outer;
    Values start(40), momentum(40);
    for (std::size_t i = 0; i < start.size(); ++i)
        start[i] = 0.5F + 0.125F * static_cast<float>(i % 11);
    double last_size = 0.0;
    for (std::uint64_t round = 0; round < 30; ++round) {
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
        const double size = std::sqrt(squares),
                     rate = std::min(1.3, 0.7 * std::min(2.0, size / distance(mean, Values(mean.size()))));
        const double u = (1.0 - 1.0 / 6.7) * std::min(1.0, static_cast<double>(round) / 20) *
                         std::min(1.0, round == 0 ? 1.0 : size / last_size);
        for (std::size_t i = 0; i < start.size(); ++i) {
            momentum[i] = static_cast<float>(u * momentum[i] + mean[i]);
            EXPECT_NEAR(outer.at(round + 1)[i], start[i] - rate * (mean[i] + u * momentum[i]), 1e-3) << "round " << round;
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
                EXPECT_NEAR(final[i], target(0, i), 0.5) << variant.name << ", " << peers << " peers";
        }
    }
}

TEST(Outlier, IsLeftOutAndNamedAtAllPeers) {
    for (const Variant &variant : kVariants) {
        SCOPED_TRACE(variant.name);
        const auto sound = run(variant, 3, 120, wander), faulty = run(variant, 3, 120, faulty_from(2));
        EXPECT_EQ(sound.at(0).status.outlier_rounds, 0U);
        EXPECT_GT(distance(run(variant, 2, 120, faulty_from(1)).at(0).final, sound.at(0).final), 2.0)
            << "two peers have no majority";
        for (const auto &[id, log] : faulty) {
            EXPECT_EQ(log.status.outlier_rounds, variant.method == pcclMethodStreamingDiLoCo ? 2U : 1U);
            EXPECT_EQ(log.status.outlier_peer, 3U);
            EXPECT_EQ(log.events & (PCCL_TRAINER_OUTLIER | PCCL_TRAINER_NON_FINITE), PCCL_TRAINER_OUTLIER);
            EXPECT_FALSE(log.status.left_out);
            EXPECT_LT(distance(log.final, sound.at(0).final), 0.5);
        }
    }
}

TEST(Outlier, MinorityIsLeftOutTogether) {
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
    const auto inner = [](Values &w, int, std::uint64_t step) { w[0] += step < 220 ? 1.0F : 0.0F; };
    const auto outer = run(kVariants.front(), 3, 260, inner).at(0).outer;
    EXPECT_EQ(outer.at(26), outer.at(22));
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

TEST(Auto, IsRecommendedAndNamesUnusedSettings) {
    pcclTrainerConfig_t config;
    set_defaults(config, pcclMethodCO2);
    EXPECT_THAT(advice(config), HasSubstr("\"auto\""));
    config.outer_optimizer = pcclOuterAuto;
    EXPECT_EQ(advice(config) + warning(config), "");
    config.outer_learning_rate = 0.5F;
    EXPECT_THAT(warning(config), HasSubstr("does not use `outer_learning_rate`"));
}

}  // namespace
}  // namespace pccl::train::automatic
