// The passes over a stream of unknown length are the epochs of a run, and no reader holds them up.
#include <random>

#include "sim/trainers/epochs_fleet.h"

namespace pccl::sim::epochs {
namespace {

/// Three passes over 240 batches. Without shards, the stream is divided by position.
Script passes_of(std::vector<Machine> machines, std::uint64_t shards, std::uint32_t processes = 1) {
    for (Machine &machine : machines)
        machine.batch = 1;
    const auto founders = static_cast<std::uint32_t>(std::ranges::count(machines, Duration{}, &Machine::at));
    Script script{.machines = std::move(machines), .samples = 240, .epochs = 3, .min_peers = founders, .processes = processes};
    script.shards = shards;
    script.passes_are_epochs = true;
    return script;
}

std::vector<int> reads_in(Fleet &fleet) {
    std::vector<int> reads(fleet.script.total());
    for (std::size_t machine = 0; machine < fleet.script.machines.size(); ++machine) {
        for (const std::uint64_t sample : fleet.of(machine).read)
            ++reads.at(sample);
    }
    return reads;
}

TEST(Passes, EachOneIsAnEpochWithEverySampleOnce) {
    for (const std::uint32_t processes : {1U, 2U}) {
        for (const std::uint64_t shards : {0U, 2U, 12U, 240U}) {
            SCOPED_TRACE(std::to_string(shards) + " shards, processes: " + std::to_string(processes));
            Fleet fleet(passes_of({{}, {.step = milliseconds(70)}, {.at = seconds(7)}}, shards, processes));
            fleet.run();
            EXPECT_EQ(reads_in(fleet), std::vector<int>(720, 1)) << fleet.log;
            EXPECT_EQ(fleet.of(0).ends, (std::vector<std::uint64_t>{240, 480, 720}));
            EXPECT_EQ(fleet.of(0).models, fleet.of(1).models);
            EXPECT_FALSE(fleet.of(2).read.empty());
        }
    }
}

TEST(Passes, EndWithDrawnFaults) {
    for (const std::uint64_t seed : thinned_seeds(20 * seeds())) {
        SCOPED_TRACE("seed " + std::to_string(seed));
        std::mt19937_64 random(seed);
        const auto fault = static_cast<Fault>(seed % static_cast<unsigned>(Fault::count));
        std::vector<Machine> machines(3 + random() % 2);
        for (Machine &machine : machines)
            machine.step = milliseconds((fault == Fault::outage ? 200 : 30) + random() % 100);
        Machine &faulty = machines[1];
        if (fault >= Fault::not_finite && fault <= Fault::outlier) faulty.fails_from = 2 + random() % 30;
        if (fault == Fault::broken) faulty.fails_for = SIZE_MAX;
        if (fault == Fault::outlier) faulty.fault = 1e6F;
        faulty.pauses_at = fault == Fault::hang ? 1 + random() % 60 : 0;
        faulty.pause = seconds(25);
        Script script = passes_of(machines, std::array{0U, 4U, 20U}.at(random() % 3));
        script.seed = seed;
        script.min_peers = 2;
        Fleet fleet(script);
        const std::size_t at = 1 + random() % 50;
        fleet.run([&] { return fleet.of(1).read.size() >= at; }, [&] { fleet.inject(fault, milliseconds(300)); });
        EXPECT_TRUE(fleet.of(0).outcome) << fleet.of(0).outcome.what();
        EXPECT_EQ(std::ranges::count(reads_in(fleet), 0), 0) << fleet.log;
        EXPECT_EQ(fleet.of(0).w, fleet.of(2).w);
    }
}

/// Two machines alone need 14.4 s. The first end of an epoch waits a minute for a program, as it does without a stream.
TEST(Passes, NobodyWaitsForASlowOrHungReader) {
    const Machine slow{.step = milliseconds(1600)}, hung{.pauses_at = 10, .pause = seconds(200)};
    for (const bool are_epochs : {true, false}) {
        for (const auto &[machine, most_s] : {std::pair(slow, 30.0), {hung, 75.0}}) {
            SCOPED_TRACE(std::to_string(most_s) + (are_epochs ? " s, with epochs" : " s, without epochs"));
            Script script = passes_of({{}, {}, machine}, 6);
            script.steps = are_epochs ? 800 : 720;  // A step can be made twice when a part changes its reader.
            if (!are_epochs) {
                script.passes_are_epochs = false;
                script.samples = 720;
                script.passes = std::exchange(script.epochs, 1);
            }
            Fleet fleet(script);
            const Time start = fleet.simulation.now();
            double seconds_until_end = 0.0;
            fleet.run([&] { return fleet.of(0).status.inner_steps >= 720; },
                      [&] { seconds_until_end = std::chrono::duration<double>(fleet.simulation.now() - start).count(); });
            EXPECT_LT(seconds_until_end, most_s) << fleet.log;
            EXPECT_GT(seconds_until_end, 0.0);
            EXPECT_TRUE(!are_epochs || std::ranges::count(reads_in(fleet), 0) == 0);
        }
    }
}

TEST(Passes, MachineWithAnotherStreamIsRefused) {
    for (const Machine &other : {Machine{.lacks = 200}, Machine{.differs_from = 100}}) {
        Script script = passes_of({{}, other}, 0);
        script.machines[1].at = seconds(3);
        script.min_peers = 1;
        Fleet fleet(script);
        fleet.run();
        EXPECT_TRUE(fleet.of(0).outcome) << fleet.log;
        EXPECT_NE(fleet.of(1).outcome.what().find("stream differs"), std::string::npos) << fleet.log;
        EXPECT_EQ(fleet.of(0).ends, (std::vector<std::uint64_t>{240, 480, 720}));
    }
}

}  // namespace
}  // namespace pccl::sim::epochs
