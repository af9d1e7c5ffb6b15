// Shared epochs under faults.
#include <random>

#include "sim/trainers/epochs_fleet.h"
#include "train/epochs/sample_account.h"

namespace pccl::sim::epochs {
namespace {

TEST(Epochs, UnequalMachinesEndTogether) {
    Fleet fleet({.machines = {{}, {.batch = 6}, {.step = milliseconds(60), .batch = 3}, {.step = seconds(1)}},
                 .samples = 3001,
                 .min_peers = 4});
    EXPECT_LT(fleet.run(), 1.08 * 6002 / (50 + 150 + 50 + 2));
    fleet.check();
}

TEST(Epochs, NobodyWaitsForALongValidation) {
    for (const std::uint32_t processes : {1U, 2U}) {
        const Machine slow{.step = milliseconds(400), .evaluation = seconds(9)};
        Fleet fleet({.machines = {{}, {}, slow, {.at = seconds(7)}},
                     .epochs = 8,
                     .evaluates_every = 330,
                     .min_peers = 3,
                     .processes = processes});
        const Time limit = fleet.simulation.now() + seconds(30);
        fleet.run([&] { return fleet.simulation.now() > limit; }, [&] { EXPECT_EQ(fleet.of(0).models.size(), 8U); });
        fleet.check();
        EXPECT_EQ(fleet.of(2).models.size(), 8U);
    }
}

TEST(Epochs, HoldWhereverAPeerIsKilled) {
    for (const std::uint32_t processes : {1U, 2U}) {
        const Script script{.machines = {{.step = usual_step()},
                                         {.step = 2 * usual_step(), .batch = 3},
                                         {.at = milliseconds(120), .step = usual_step()}},
                            .seed = seeds(),
                            .samples = 41,
                            .processes = processes};
        std::uint64_t messages = 0;
        {
            Fleet whole(script);
            whole.run();
            whole.check();
            messages = whole.simulation.messages();
        }
        for (std::uint64_t after = 1 + first_moment(); after <= messages && !HasFailure();
             after += static_cast<std::uint64_t>(thinning()) * 3 * processes + 1) {
            SCOPED_TRACE("processes " + std::to_string(processes) + ", message " + std::to_string(after));
            Fleet fleet(script);
            fleet.run([&] { return fleet.simulation.messages() >= after; }, [&] { fleet.kill(after % 3); });
            fleet.check(after % 3);
        }
    }
}

void train_with_drawn_fault(std::uint64_t seed, bool has_gaps = false) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    std::mt19937_64 random(seed);
    const auto within = [&](unsigned most) { return milliseconds(random() % most); };
    const auto fault = static_cast<Fault>(seed % static_cast<unsigned>(Fault::count));
    const milliseconds step = fault == Fault::outage ? milliseconds(300) : usual_step();
    Script script{.machines = {{.step = step, .pauses_at = 5 + random() % 40, .pause = within(900)},
                               {.step = step, .batch = 1 + random() % 3},
                               {.step = step + within(150), .evaluation = within(2000)},
                               {.at = within(800), .step = step}},
                  .seed = 1 + random() % 1000,
                  .samples = 200 + random() % 50,
                  .epochs = 3,
                  .evaluates_every = random() % 2 * 90,
                  .min_peers = 3,
                  .processes = fault != Fault::outage && random() % 3 == 0 ? 2U : 1U,
                  .delay = milliseconds(1) + within(12)};
    Machine &faulty = script.machines[1];
    if (fault >= Fault::not_finite && fault <= Fault::outlier) faulty.fails_from = 12 + random() % 30;
    if (fault == Fault::broken) faulty.fails_for = SIZE_MAX;
    if (fault == Fault::outlier) faulty.fault = 1e6F;
    if (fault == Fault::hang) faulty.pauses_at = 1 + random() % 30, faulty.pause = seconds(25);
    for (Machine &machine : script.machines)
        machine.gap = has_gaps && random() % 4 != 0 ? within(200) : Duration{};
    Fleet fleet(script);
    const Time at = fleet.simulation.now() + milliseconds(500) + within(2500);
    fleet.run([&] { return fleet.simulation.now() >= at; }, [&] { fleet.inject(fault, within(700)); });
    fleet.check(fault == Fault::none || fault == Fault::master || fault == Fault::link ? SIZE_MAX : 1);
}

TEST(Epochs, HoldWithDrawnSpeedsAndFaults) {
    for (const std::uint64_t seed : thinned_seeds(70 * seeds()))
        train_with_drawn_fault(seed);
}

TEST(Epochs, HoldWithGapsBetweenCallsAndFaults) {
    for (const std::uint64_t seed : thinned_seeds(40 * seeds()))
        train_with_drawn_fault(seed, true);
}

TEST(Epochs, ProgramThatIsSlowBetweenCallsEndsItsEpochs) {
    for (const int gap_ms : {30, 70, 200, 1100}) {
        for (const int other_ms : {0, gap_ms}) {
            SCOPED_TRACE("gaps of " + std::to_string(gap_ms) + " and " + std::to_string(other_ms) + " ms");
            Fleet fleet(
                {.machines = {{.gap = milliseconds(gap_ms)}, {.gap = milliseconds(other_ms)}}, .samples = 40, .epochs = 3});
            fleet.run();
            fleet.check();
        }
    }
}

TEST(Epochs, AccumulatingProgramsReadEachSampleOnce) {
    Fleet fleet({.machines = {{.accumulates = 3}, {.step = milliseconds(70), .accumulates = 4}}, .samples = 205});
    fleet.run();
    std::vector<std::uint64_t> read = fleet.of(0).read, all(410);
    read.insert(read.end(), fleet.of(1).read.begin(), fleet.of(1).read.end());
    std::ranges::sort(read);
    std::iota(all.begin(), all.end(), 0);
    EXPECT_EQ(read, all);
    EXPECT_EQ(fleet.of(0).w, fleet.of(1).w);
}

TEST(Epochs, EqualBatchesLeaveOneShortStep) {
    Fleet fleet({.machines = {{.batch = 4}, {.step = milliseconds(47), .batch = 4}, {.step = milliseconds(150), .batch = 4}},
                 .samples = 103,
                 .epochs = 12,
                 .min_peers = 3});
    fleet.run();
    EXPECT_EQ(fleet.of(0).batches + fleet.of(1).batches + fleet.of(2).batches, 12U * 26);
}

TEST(Epochs, TwoHangingProgramsDoNotStopTheEpoch) {
    const Machine hanging{.pauses_at = 5, .pause = seconds(30)};
    Fleet fleet({.machines = {{}, hanging, hanging}, .epochs = 1, .min_peers = 3});
    const Time limit = fleet.simulation.now() + seconds(15);
    fleet.run([&] { return fleet.simulation.now() > limit; }, [&] { EXPECT_EQ(fleet.of(0).models.size(), 1U); });
    EXPECT_EQ(fleet.of(0).w, fleet.of(2).w);
}

TEST(Epochs, SlowSampleIsNotGivenUp) {
    Fleet fleet({.machines = std::vector<Machine>(3), .epochs = 1, .slow_place = 77, .min_peers = 3});
    fleet.run();
    EXPECT_GT(std::ranges::min(fleet.of(0).w), 1e-4F) << fleet.log;
}

TEST(Epochs, LargerStepsAreNotRepeated) {
    Fleet fleet({.machines = {{.fails_from = 40, .fault = 40.0F}, {.step = milliseconds(400)}}, .second_rate = 1000.0F});
    fleet.run();
    EXPECT_EQ(fleet.of(0).read.size() + fleet.of(1).read.size(), 400U) << fleet.log;
}

TEST(Epochs, WarmUpFromAlmostZeroBlamesNobody) {
    Fleet fleet({.machines = {{}, {.evaluation = milliseconds(400)}}, .second_rate = 20000.0F});
    fleet.run();
    EXPECT_EQ(fleet.log.find("as large as usual"), std::string::npos) << fleet.log;
    EXPECT_EQ(fleet.of(0).read.size() + fleet.of(1).read.size(), 400U);
}

/// With an evaluation at the others, the faulty machine has the first averages of each epoch to itself.
TEST(Epochs, NewEpochAdmitsNoOutlier) {
    for (const Duration evaluation : {Duration{}, Duration(milliseconds(400))}) {
        for (const std::size_t batch : {40, 50, 51, 52, 53}) {
            SCOPED_TRACE("from batch " + std::to_string(batch) + " with an evaluation of " + pccl::to_string(evaluation));
            const Machine sound{.evaluation = evaluation}, faulty{.fails_from = batch, .fails_for = SIZE_MAX, .fault = 1000.0F};
            Fleet fleet({.machines = {sound, faulty, sound, sound},
                         .samples = 400,
                         .epochs = 3,
                         .min_peers = 4,
                         .has_steady_rate = batch >= 50});
            fleet.run();
            fleet.check(1);
            EXPECT_LT(std::ranges::max(fleet.of(0).w), 10.0F) << fleet.log;
        }
    }
}

TEST(Epochs, OutlierSetsNoNormOfAnUnusedFragment) {
    const Machine sound{.evaluation = milliseconds(900)}, faulty{.fails_from = 25, .fails_for = SIZE_MAX, .fault = 1000.0F};
    Fleet fleet({.machines = {sound, faulty, sound}, .min_peers = 3, .marks_all_fragments = false});
    fleet.run();
    EXPECT_LT(std::ranges::max(fleet.of(0).w), 10.0F) << fleet.log;
}

/// The third machine still evaluates, so there is no vote, and three fragments have no earlier round.
TEST(Epochs, OneWitnessGuardsAnUnusedFragment) {
    for (const std::size_t batch : {34, 35, 36, 37, 38}) {
        const Machine late{.evaluation = milliseconds(900)}, faulty{.fails_from = batch, .fails_for = SIZE_MAX, .fault = 1000.0F};
        Fleet fleet({.machines = {late, faulty, {}}, .min_peers = 3, .marks_all_fragments = false, .has_steady_rate = true});
        fleet.run();
        EXPECT_LT(std::ranges::max(fleet.of(0).w), 10.0F) << "from batch " << batch << "\n" << fleet.log;
    }
}

TEST(Epochs, InvalidSampleStopsTheRunAndIsNamed) {
    for (const std::uint32_t peers : {1U, 3U}) {
        Fleet fleet(
            {.machines = std::vector<Machine>(peers), .samples = 600, .epochs = 1, .invalid_place = 77, .min_peers = peers});
        fleet.run();
        for (const Program &one : fleet.programs) {
            ASSERT_FALSE(one.outcome) << fleet.log;
            const std::string what = one.outcome.what();
            ASSERT_NE(what.find("have failed three times, from place "), std::string::npos) << what;
            EXPECT_LE(std::stoul(what.substr(what.find("place ") + 6)), 77U) << what;
        }
    }
}

TEST(Epochs, OtherFleetContinuesAPausedEpoch) {
    const std::string path = testing::TempDir() + "pccl-epochs-" + std::to_string(std::random_device()());
    std::size_t reads = 0;
    {
        Fleet first({.machines = {{}, {}}, .save = path});
        first.run([&] { return first.of(0).status.inner_steps > 250; },
                  [&] { first.simulation.command({wire::RunAction::pause}); });
        reads = first.of(0).read.size() + first.of(1).read.size();
        ASSERT_LT(reads, 400U);
    }
    {
        Fleet second({.machines = {{.batch = 5}}, .min_peers = 1, .load = path});
        second.run();
        second.check();
        EXPECT_EQ(reads + second.of(0).read.size(), 400U);
    }
    Fleet other({.machines = {{}}, .samples = 100, .epochs = 4, .min_peers = 1, .load = path});
    other.run();
    EXPECT_NE(other.of(0).outcome.what().find("200 samples, and this program has epochs of 100"), std::string::npos);
    std::remove(path.c_str());
}

/// The reports are arbitrary. A second count of the places that they settle must agree with the account.
TEST(SampleAccount, KeepsEachPlaceAndStaysSmall) {
    using train::SampleAccount;
    for (const std::uint64_t seed : new_seeds(8 * seeds())) {
        std::mt19937_64 random(seed);
        const std::uint64_t samples = seed % 2 == 0 ? 1 + random() % 100'000 : SampleAccount::kMostSamples;
        SampleAccount account({samples, samples, seed}, 0);
        std::uint64_t done = 0;
        for (int round = 0; round < 200; ++round) {
            if (round % 20 == 0) account.add_slots((seed % 4 < 2 ? 5 : 256) - account.slots());
            std::vector<train::SampleReport> reports(account.slots());
            for (std::size_t i = 0; i < reports.size(); ++i) {
                if (random() % 100 == 0) continue;
                const std::uint64_t held = samples_in(account.queue(i)), kept = random() % 8 == 0 ? random() % (held + 1) : held;
                const std::uint64_t whole = random() % (kept + 1), lost = random() % 30 == 0 ? random() % (whole + 1) : 0;
                reports[i] = {1 + i % 7, random() % 1000, lost, whole, whole, kept};
                done += whole - lost;
            }
            done += account.follow(reports, 50 * samples, 200).given_up;
            ASSERT_EQ(account.flaw(), "") << seed;
            ASSERT_EQ(account.done(), done) << seed;
            const std::vector<std::uint64_t> words = account.pack();
            ASSERT_LT(words.size(), SampleAccount::kMostWords / 4) << seed;
            const auto copy = SampleAccount::unpack(words);
            ASSERT_TRUE(copy && copy->done() == done && copy->pack() == words) << seed;
        }
    }
}

TEST(SampleAccount, PlaceInTwoRangesIsRefused) {
    std::vector<std::uint64_t> words{10, 10, 0, 0, 10, 0, 0, 2, 0, 5, 5, 5};
    EXPECT_TRUE(train::SampleAccount::unpack(words));
    words[10] = 4;
    EXPECT_FALSE(train::SampleAccount::unpack(words));
}

}  // namespace
}  // namespace pccl::sim::epochs
