// The ends of rounds, fixed and adapted to the time of averages.
#include "train/schedule/rounds.h"

#include <bit>

#include <gtest/gtest.h>

#include "train/settings/config.h"

namespace pccl::train {
namespace {

class RoundsTest : public testing::Test {
protected:
    Rounds make(float share, bool hidden = false) {
        set_defaults(config_, pcclMethodDiLoCo);
        config_.sync_every = 10;
        config_.communication_share = share;
        return {config_, 1, hidden, counters_};
    }
    /// Makes rounds in which an average takes `average_s`. Returns the length of the last one.
    std::uint64_t settle(Rounds &rounds, double average_s, double step_s, int count = 12) {
        for (int i = 0; i < count; ++i) {
            counters_.inner_steps = rounds.end(counters_.inner_steps + 1);
            rounds.adapt(average_s, step_s);
            rounds.begun();
        }
        return rounds.length();
    }

    pcclTrainerConfig_t config_{};
    Counters counters_;
};

TEST_F(RoundsTest, FixedOnesEndAtMultiples) {
    Rounds rounds = make(0.0F);
    EXPECT_EQ(settle(rounds, 1.0, 0.01), 10U);
    EXPECT_EQ(counters_.inner_steps, 120U);
    EXPECT_EQ(rounds.end(121), 130U);
    EXPECT_TRUE(rounds.begins(130));
    EXPECT_FALSE(rounds.begins(129));
    EXPECT_EQ(rounds.ending(), 12U);
    EXPECT_EQ(rounds.present(), 13U);
    EXPECT_EQ(counters_.run.rounds, 0U);
}

TEST_F(RoundsTest, AveragesTakeTheirShareOfTheTime) {
    Rounds rounds = make(0.1F);
    const auto length = settle(rounds, 1.0, 0.01);
    const double share = 1.0 / (1.0 + 0.01 * static_cast<double>(length));
    EXPECT_NEAR(share, 0.1, 0.02);
    EXPECT_EQ(counters_.run.rounds, 12U);
    EXPECT_EQ(rounds.end(counters_.inner_steps + 1), counters_.inner_steps + length);
}

TEST_F(RoundsTest, HiddenAveragesTakeTheirShareOfTheRound) {
    Rounds rounds = make(0.5F, true);
    EXPECT_NEAR(static_cast<double>(settle(rounds, 1.0, 0.01)), 200.0, 25.0);
}

TEST_F(RoundsTest, LengthChangesByAFactorOfTwoAtMostAndNotByNoise) {
    Rounds rounds = make(0.1F);
    EXPECT_EQ(settle(rounds, 100.0, 0.01, 1), 20U);
    EXPECT_EQ(settle(rounds, 100.0, 0.01, 1), 40U);
    EXPECT_EQ(settle(rounds, 0.0001, 0.01, 1), 20U);
    const double equal = 20 * 0.01 / 9;
    EXPECT_EQ(settle(rounds, 1.1 * equal, 0.01, 3), 20U);
    EXPECT_EQ(settle(rounds, 0.0, 0.01, 3), 20U);
    EXPECT_EQ(settle(rounds, 1.0, 0.0, 3), 20U);
    EXPECT_GE(settle(rounds, 1e-9, 1e3), 1U);
    EXPECT_LE(settle(rounds, 1e9, 1e-6, 40), std::uint64_t{1} << 20U);
}

TEST(Counters, WordsKeepTheirReleasedLayout) {
    const Counters counters{{1, 2, Held::average, 3, 4, 5}, 6, RuleHistory(AutoHistory{2.0, 1.0, 0.5, 2})};
    const auto word = [](double value) { return std::bit_cast<std::uint64_t>(value); };
    const PackedCounters words{1, 6, 1, word(-(0x1p19 + 0x1p41 + 0x1p43)), word(2.0), 2, 3, 0x5'0000'0004};
    EXPECT_EQ(pack(counters), words);
    EXPECT_EQ(pack(unpack(words)), words);
}

TEST(Counters, NewcomerGetsTheHistoryOfTheMembers) {
    for (const double value : {0.0, 1e-9, 0.3, 1.0}) {
        const Counters member{.history = RuleHistory(AutoHistory{1.0, value, value})};
        const AutoHistory own = member.history.automatic(), received = unpack(pack(member)).history.automatic();
        EXPECT_TRUE(own.growth == received.growth && own.trust == received.trust) << value;
    }
}

}  // namespace
}  // namespace pccl::train
