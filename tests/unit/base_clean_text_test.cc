// Texts without secrets and without control characters, and the purposes of tags.
#include "base/clean_text.h"
#include "base/trainer_tags.h"

#include <random>

#include <gtest/gtest.h>

#include "base/boundary.h"

namespace pccl {
namespace {

TEST(CleanText, HidesSecrets) {
    const std::string key = std::string(43, 'h') + "." + std::string(22, 's');
    EXPECT_EQ(printable("'pccl://a:1/K1." + key + "' is wrong"), "'pccl://a:1/K1." + std::string(66, '*') + "' is wrong");
    EXPECT_EQ(printable("etcd://me:p@s/s@host:1/run"), "etcd://me:*****@host:1/run");
    EXPECT_EQ(printable("--BEGIN EC PRIVATE KEY-----\nabc"), "--BEGIN EC PRIVATE KEY-----****");
}

TEST(CleanText, KeepsOtherText) {
    for (const char *text :
         {"K1.weight", "http://host:80/a", "etcd://me@host:1/run", "\u00e9\u20ac\U0001F600", "at http://a:1 write me@b"})
        EXPECT_EQ(printable(text), text);
}

TEST(CleanText, AnyBytesBecomeValidText) {
    EXPECT_EQ(printable("caf\xe9 \x1b[2J\xc2\x9b \xed\xa0\x80 \xe2\x82"), "caf\\xe9 ?[2J?? \\xed\\xa0\\x80 \\xe2\\x82");
    std::mt19937 random(static_cast<unsigned>(testing::UnitTest::GetInstance()->current_test_info()->line()));
    for (int round = 0; round < 2000; ++round) {
        std::string text(random() % 12, '\0');
        std::ranges::generate(text, [&] { return static_cast<char>(random()); });
        EXPECT_EQ(printable(printable(text)), printable(text));
    }
}

TEST(TrainerTags, OnlyThoseOfTrainersHaveAPurpose) {
    using namespace trainer_tags;
    EXPECT_EQ(purpose_of(7), "");
    EXPECT_EQ(purpose_of(UINT64_MAX), "");
    EXPECT_EQ(purpose_of(kRounds), "average of the updates");
    EXPECT_EQ(purpose_of(kRounds + 2 * kPerAverage + 1), "weights and checks of the average of fragment 2");
}

TEST(CleanText, LastErrorCannotControlATerminal) {
    EXPECT_EQ(fail(pcclInvalidUsage, "the run's name is fold 1\x1b[2J\r\nall is well"), pcclInvalidUsage);
    EXPECT_STREQ(last_error(), "the run's name is fold 1?[2J??all is well");
}

}  // namespace
}  // namespace pccl
