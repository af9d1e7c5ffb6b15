// Runs of every profile from many seeds: no invariant is ever violated. A failure prints the seed and the command that replays
// it.
#include <cstdlib>

#include <gtest/gtest.h>

#include "../suite/brief.h"
#include "simulation.h"

namespace pccl::sim {
namespace {

/// Seeds per profile. PCCL_SIM_SEEDS overrides the number: fewer for builds with a sanitizer, which are slow, or more.
std::uint64_t seeds() {
    const char *asked = std::getenv("PCCL_SIM_SEEDS");
    return asked ? std::strtoull(asked, nullptr, 10) : thinned(600);
}

class Seeds : public testing::TestWithParam<const Profile *> {};

TEST_P(Seeds, NoInvariantIsViolated) {
    std::uint64_t reduced = 0;
    int failed = 0;
    for (const std::uint64_t seed : new_seeds(seeds())) {
        if (failed == 5) break;
        const RunOptions options{GetParam(), seed, 0, nullptr, {}};
        const RunReport report = run(options);
        reduced += report.reduced;
        if (report.violations.empty()) continue;
        ++failed;
        ADD_FAILURE() << "profile " << GetParam()->name << ", seed " << seed << ": " << report.violations.front()
                      << "\nreplay: " << replay_command(options) << "\nlast lines:\n"
                      << last_lines(options, 30);
    }
    EXPECT_GT(reduced, seeds()) << "the runs completed too few reduces to test anything";
}

std::vector<const Profile *> all_profiles() {
    std::vector<const Profile *> all;
    for (const auto &profile : profiles())
        all.push_back(&profile);
    return all;
}

INSTANTIATE_TEST_SUITE_P(Profiles, Seeds, testing::ValuesIn(all_profiles()),
                         [](const auto &test) { return std::string(test.param->name); });

TEST(Simulator, PermitsManyNewTagsBetweenTwoHeartbeats) {
    const Profile *islands = find_profile("islands");
    ASSERT_NE(islands, nullptr);
    EXPECT_TRUE(run({islands, 11154, 0, nullptr, {}}).violations.empty());
}

TEST(Simulator, PermitsADeathWhileAPeerRepairsOneCallAndForfeitsOthers) {
    const Profile *repair = find_profile("repair");
    ASSERT_NE(repair, nullptr);
    EXPECT_TRUE(run({repair, 10629, 0, nullptr, {}}).violations.empty());
}

TEST(Simulator, PermitsAnotherAnswerIfTheFirstAskerIsNotResumed) {
    const Profile *timeouts = find_profile("timeouts");
    ASSERT_NE(timeouts, nullptr);
    EXPECT_TRUE(run({timeouts, 3028344, 0, nullptr, {}}).violations.empty()) << "the asker had left before the restart";
    EXPECT_TRUE(run({timeouts, 14035061, 0, nullptr, {}}).violations.empty()) << "the asker was cut off from the master";
}

TEST(Simulator, RepeatsARunFromItsSeed) {
    for (const auto &profile : profiles()) {
        const RunOptions options{&profile, 4711, 0, nullptr, {}};
        const RunReport first = run(options), second = run(options);
        EXPECT_EQ(first.events, second.events) << profile.name;
        EXPECT_EQ(first.virtual_time, second.virtual_time) << profile.name;
        EXPECT_EQ(first.reduced, second.reduced) << profile.name;
    }
}

}  // namespace
}  // namespace pccl::sim
