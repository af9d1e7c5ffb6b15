// The rule that divides gradient accumulation, on modelled reports.
#include <random>

#include <gmock/gmock.h>

#include "train/epochs/division.h"
#include "train/methods/adaptive/sample_words.h"

namespace pccl::train {
namespace {

using testing::Each;
using testing::ElementsAre;

struct Modelled {
    double batch_us = 1000.0, update_us = 0.0;
    std::uint64_t stated = 8, batch = 4, batches = stated;

    SampleReport report() const {
        const double step_us = update_us + static_cast<double>(batches) * batch_us;
        const auto share = static_cast<std::uint64_t>(Accumulation::kWholeStep * update_us / std::max(step_us, 1.0));
        return {.step_samples = batch * batches,
                .step_us = static_cast<std::uint64_t>(step_us),
                .accumulation = {stated, batches, share}};
    }
};

std::vector<std::uint64_t> planned(std::vector<Modelled> &fleet, bool divides = true, std::uint64_t steps = 400) {
    std::vector<SampleReport> reports;
    std::ranges::transform(fleet, std::back_inserter(reports), &Modelled::report);
    divide_accumulation(reports, 32 * steps, divides);
    std::vector<std::uint64_t> batches;
    for (std::size_t i = 0; i < fleet.size(); ++i) {
        batches.push_back(fleet[i].batches = reports[i].accumulation.batches);
        EXPECT_EQ(reports[i].step_samples, fleet[i].batch * fleet[i].batches);
    }
    return batches;
}

TEST(DivisionRule, EqualMachinesShareOneStep) {
    for (const auto &[machines, batches] : {std::pair(1U, 8U), {2, 4}, {3, 3}, {4, 2}, {6, 2}, {7, 1}, {64, 1}}) {
        std::vector<Modelled> fleet(machines);
        EXPECT_THAT(planned(fleet), Each(batches)) << machines;
        EXPECT_THAT(planned(fleet, false), Each(8U));
    }
}

TEST(DivisionRule, MachineWithLargerBatchesNeedsFewer) {
    std::vector<Modelled> fleet = {{}, {.batch_us = 2000, .stated = 4, .batch = 8}};
    EXPECT_THAT(planned(fleet), ElementsAre(4, 2));
}

TEST(DivisionRule, MajorityThatCannotDivideSetsTheStep) {
    const Modelled whole{.batch_us = 8000, .stated = 1, .batch = 32};
    std::vector<Modelled> fleet = {{.batch_us = 990}, whole, whole, whole};
    EXPECT_THAT(planned(fleet), ElementsAre(8, 1, 1, 1));
}

TEST(DivisionRule, LongRunPaysLessForItsUpdates) {
    for (const auto &[steps, batches] : {std::pair(100U, 1U), {1000, 2}, {100'000, 4}}) {
        std::vector<Modelled> fleet(8, {.update_us = 1000});
        EXPECT_THAT(planned(fleet, true, steps), Each(batches)) << steps;
    }
}

TEST(DivisionRule, NewcomerWithoutATimeGetsTheUsualStep) {
    std::vector<Modelled> fleet = {{}, {.batch_us = 0}};
    EXPECT_THAT(planned(fleet), Each(4U));
}

TEST(DivisionRule, NoiseDoesNotChangeTheSteps) {
    std::minstd_rand random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): a test is repeatable
    for (std::size_t machines = 2; machines <= 8; ++machines) {
        std::vector<Modelled> fleet(machines);
        const std::vector<std::uint64_t> first = planned(fleet);
        for (int round = 0; round < 100; ++round) {
            for (Modelled &one : fleet)
                one.batch_us = 970.0 + static_cast<double>(random() % 60);
            ASSERT_EQ(planned(fleet), first) << machines;
        }
    }
}

TEST(DivisionRule, AnyWordsGiveAValidPlan) {
    std::mt19937_64 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): a test is repeatable
    for (int trial = 0; trial < 2000; ++trial) {
        const std::size_t slots = 1 + random() % 5;
        std::vector<std::uint64_t> words(sample_words::place_of(slots));
        std::ranges::generate(words, [&] { return random() >> random() % 64; });
        std::vector<SampleReport> reports = sample_words::reports_in(words, slots);
        divide_accumulation(reports, random() >> random() % 64, true);
        for (const SampleReport &one : reports)
            ASSERT_TRUE(one.accumulation.batches >= 1 && one.accumulation.batches <= one.accumulation.stated) << trial;
    }
}

}  // namespace
}  // namespace pccl::train
