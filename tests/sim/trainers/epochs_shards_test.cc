// A run lends the shards of a stream, under faults.
#include <random>

#include <unistd.h>

#include "sim/trainers/epochs_fleet.h"
#include "train/epochs/shard_ledger.h"

namespace pccl::sim::epochs {
namespace {

/// The stream has as many samples as the run has steps, and each step takes one.
Script stream_of(std::vector<Machine> machines, std::uint64_t shards, std::uint32_t processes = 1) {
    for (Machine &machine : machines)
        machine.batch = 1;
    const auto founders = static_cast<std::uint32_t>(std::ranges::count(machines, Duration{}, &Machine::at));
    Script script{.machines = std::move(machines), .samples = 960, .epochs = 1, .min_peers = founders, .processes = processes};
    script.shards = shards;
    return script;
}

std::vector<int> reads_of(Fleet &fleet) {
    std::vector<int> reads(fleet.script.samples);
    for (std::size_t machine = 0; machine < fleet.script.machines.size(); ++machine) {
        const Program &program = fleet.of(machine);
        EXPECT_TRUE(program.is_killed || program.outcome) << program.outcome.what();
        for (const std::uint64_t sample : program.read)
            ++reads.at(sample);
    }
    return reads;
}

/// Returns how many samples the model lacks. A step marks its sample in the model.
std::size_t missing_in(const Program &program) {
    return static_cast<std::size_t>(
        std::ranges::count_if(std::span(program.w).first(program.script.samples), [](float mark) { return mark < 1e-4F; }));
}

TEST(Shards, EachSampleIsReadOnce) {
    for (const std::uint32_t processes : {1U, 2U}) {
        for (const std::uint64_t shards : {2U, 16U, 480U}) {
            SCOPED_TRACE(shards);
            Fleet fleet(stream_of({{}, {.step = milliseconds(70)}, {}, {.at = seconds(3)}}, shards, processes));
            fleet.run();
            EXPECT_EQ(reads_of(fleet), std::vector<int>(960, 1)) << fleet.log;
            EXPECT_EQ(missing_in(fleet.of(0)), 0U);
            EXPECT_EQ(fleet.of(0).w, fleet.of(1).w);
        }
    }
}

/// A machine needs a shard for the run's last step, while the others hold all unread ones in reserve.
TEST(Shards, SpareShardsAreReadBeforeTheNextPass) {
    for (std::uint64_t steps = 40; steps <= 90; ++steps) {
        SCOPED_TRACE(steps);
        Script script = stream_of({{}, {.step = milliseconds(30 + steps % 7)}, {.step = milliseconds(45)}}, 12);
        script.seed = steps;
        script.samples = 120;
        script.steps = steps;
        script.opens_shard_in_step = true;
        Fleet fleet(script);
        fleet.run();
        EXPECT_EQ(std::ranges::count(reads_of(fleet), 1), steps) << fleet.log;
    }
}

/// No other machine can make a step that has begun, so only such steps may repeat samples when all shards are open.
TEST(Shards, RunEndsWhenAllShardsAreOpen) {
    for (std::uint64_t seed = 1; seed <= 24 * seeds(); ++seed) {
        SCOPED_TRACE(seed);
        std::mt19937_64 random(seed);
        const std::uint64_t accumulates = std::array{1U, 3U, 4U}.at(random() % 3);
        std::vector<Machine> machines(2 + random() % 3, {.accumulates = accumulates, .division = Machine::Division::followed});
        for (Machine &machine : machines)
            machine.step = milliseconds(20 + random() % 40);
        Script script = stream_of(machines, std::array{4U, 6U, 12U}.at(random() % 3));
        script.seed = seed;
        script.samples = 120;
        script.steps = 120 - random() % 30;
        script.scales_rate = true;
        script.opens_shard_in_step = true;
        Fleet fleet(script);
        fleet.run();
        const std::vector<int> reads = reads_of(fleet);
        ASSERT_EQ(std::reduce(reads.begin(), reads.end()), script.steps) << fleet.log;
        EXPECT_LE(std::ranges::count(reads, 2), machines.size() * accumulates);
    }
}

/// The broken machine gets almost no steps, so it would never finish its shard.
TEST(Shards, BrokenMachineDoesNotHoldUpThePass) {
    Script script = stream_of({{}, {}, {.fails_from = 2, .fails_for = SIZE_MAX}}, 3);
    Fleet fleet(script);
    EXPECT_LT(fleet.run(), 960 * 0.04);
    EXPECT_TRUE(fleet.of(0).outcome) << fleet.log;
    EXPECT_EQ(fleet.of(0).status.inner_steps, 960U);
}

void stream_with_drawn_fault(std::uint64_t seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    std::mt19937_64 random(seed);
    const auto fault = static_cast<Fault>(seed % static_cast<unsigned>(Fault::count));
    std::vector<Machine> machines(3 + random() % 2, {.accumulates = 1 + random() % 4, .division = Machine::Division::followed});
    for (Machine &machine : machines)
        machine.step = milliseconds((fault == Fault::outage ? 200 : 30) + random() % 100);
    machines.back().at = milliseconds(random() % 2 * 800);
    Machine &faulty = machines[1];
    if (fault >= Fault::not_finite && fault <= Fault::outlier) faulty.fails_from = 2 + random() % 30;
    if (fault == Fault::broken) faulty.fails_for = SIZE_MAX;
    if (fault == Fault::outlier) faulty.fault = 1e6F;
    faulty.pauses_at = fault == Fault::hang ? 1 + random() % 60 : 0;
    faulty.pause = seconds(25);
    const std::uint32_t processes = fault != Fault::outage && random() % 4 == 0 ? 2 : 1;
    Script script = stream_of(machines, std::array{2U, 4U, 20U}.at(random() % 3), processes);
    script.seed = seed;
    script.min_peers = 2;
    script.samples = 240;
    script.steps = 240 - random() % 2 * (random() % 40);
    script.passes = 1 + random() % 3;
    script.scales_rate = true;
    script.opens_shard_in_step = random() % 2 == 0;
    Fleet fleet(script);
    const std::size_t at = 1 + random() % 50;
    fleet.run([&] { return fleet.of(1).read.size() >= at; }, [&] { fleet.inject(fault, milliseconds(300)); });
    EXPECT_TRUE(fleet.of(0).outcome) << fleet.of(0).outcome.what();
    EXPECT_EQ(fleet.of(0).status.inner_steps, script.steps) << fleet.log;
    EXPECT_EQ(fleet.of(0).w, fleet.of(2).w);
}

TEST(Shards, RunEndsWithDrawnLoopsAndFaults) {
    for (const std::uint64_t seed : thinned_seeds(20 * seeds()))
        stream_with_drawn_fault(seed);
}

TEST(Shards, SmallOnesKeepTheBudget) {
    std::vector<double> bytes_per_s;
    for (const std::uint64_t shards : {4U, 4800U}) {
        Script script = stream_of({{}, {}}, shards);
        script.samples = 4800;
        script.max_gb_per_hour = 0.04;
        Fleet fleet(script);
        const double seconds = fleet.run();
        EXPECT_LT(seconds, 1.5 * 2400 * 0.04);
        EXPECT_EQ(reads_of(fleet), std::vector<int>(4800, 1));
        bytes_per_s.push_back(static_cast<double>(fleet.of(0).status.tx_bytes) / seconds);
    }
    EXPECT_LT(bytes_per_s[1], 1.5 * bytes_per_s[0]);
}

TEST(Shards, FourMachinesEndSooner) {
    Fleet fleet(stream_of({{}, {}, {}, {}}, 32));
    EXPECT_LT(fleet.run(), 960 * 0.04 / 3.5);
}

TEST(Shards, NewcomerBeginsAFreeShard) {
    Fleet fleet(stream_of({{.step = usual_step()}, {.at = seconds(5), .step = usual_step()}}, 8));
    fleet.run();
    ASSERT_FALSE(fleet.of(1).read.empty());
    EXPECT_EQ(fleet.of(1).read.front() % 120, 0U);
    EXPECT_EQ(reads_of(fleet), std::vector<int>(960, 1));
}

TEST(Shards, LostShardContinuesAtThePositionOfTheModel) {
    for (const std::size_t killed_at : {1U, 100U, 235U}) {
        Script script = stream_of({{}, {}, {}}, 4);
        script.min_peers = 1;
        Fleet fleet(script);
        fleet.run([&] { return fleet.of(1).read.size() >= killed_at; }, [&] { fleet.kill(1); });
        const std::vector<int> reads = reads_of(fleet);
        const std::vector<std::uint64_t> &lost = fleet.of(1).read;
        const auto repeated = static_cast<std::size_t>(std::ranges::count(reads, 2));
        EXPECT_EQ(missing_in(fleet.of(0)), 0U) << fleet.log;
        EXPECT_EQ(std::ranges::count(reads, 1), 960 - repeated);
        ASSERT_LE(repeated, killed_at == 235 ? 200 : lost.size());
        for (const std::uint64_t sample : std::span(lost).last(repeated))
            EXPECT_EQ(reads[sample], 2) << "other samples than the lost machine's last ones are repeated";
    }
}

/// The machine usually gets its own shard again, and must go back to the position of the model.
TEST(Shards, OutageLosesNoSample) {
    for (const std::size_t cut_at : {30U, 100U, 170U}) {
        Script script = stream_of({{.step = milliseconds(120)}, {.step = milliseconds(120)}}, 2);
        script.min_peers = 1;
        Fleet fleet(script);
        fleet.run([&] { return fleet.of(1).read.size() >= cut_at; },
                  [&] { fleet.simulation.cut_off(*fleet.of(1).process, seconds(12)); });
        EXPECT_GT(std::ranges::max(reads_of(fleet)), 1) << "the outage has lost no step";
        EXPECT_EQ(missing_in(fleet.of(0)), 0U) << fleet.log;
    }
}

TEST(Shards, CheckpointKeepsThePositions) {
    const std::string file = testing::TempDir() + "shards-" + std::to_string(getpid());
    Script first = stream_of({{}, {}}, 8);
    first.steps = 500;
    first.save = file;
    Script second = stream_of({{}, {}, {}}, 8);
    second.load = file;
    std::vector<int> reads(960);
    for (const Script &script : {first, second}) {
        Fleet fleet(script);
        fleet.run();
        std::ranges::transform(reads, reads_of(fleet), reads.begin(), std::plus());
    }
    EXPECT_EQ(reads, std::vector<int>(960, 1));
    EXPECT_EQ(std::remove(file.c_str()), 0);
}

void follow(train::ShardLedger &ledger, std::span<const train::ShardReport *const> reports, bool is_stuck) {
    ledger.settle(reports);
    std::vector<const train::ShardReport *> present(reports.begin(), reports.end());
    std::erase(present, nullptr);
    ledger.lend(present, is_stuck, true);
}

TEST(ShardLedger, ShardWithoutAPositionIsLentLast) {
    using train::ShardReport;
    train::ShardLedger ledger;
    ledger.set_slots(2);
    ShardReport asks{{4, 7}, 1, ShardReport::Need::waits};
    follow(ledger, std::array<const ShardReport *, 2>{&asks, &asks}, false);
    asks.wanted = 9;
    follow(ledger, std::array<const ShardReport *, 2>{nullptr, &asks}, false);
    EXPECT_EQ(ledger.loans(0), (train::ShardLedger::Loans{{1}, {2}, {3}, {0}}));
}

TEST(ShardLedger, StuckMemberWaitsForASpareShard) {
    using train::ShardReport;
    using Loans = train::ShardLedger::Loans;
    train::ShardLedger ledger;
    ledger.set_slots(2);
    ShardReport stuck{{3, 7}, 1, ShardReport::Need::waits_with_samples};
    ShardReport idle{{3, 7}, 2};
    const std::array<const ShardReport *, 2> reports{&stuck, &idle};
    follow(ledger, reports, false);
    ASSERT_EQ(ledger.loans(1), (Loans{{1}, {2}}));

    stuck.marks = {ShardReport::kDone};
    idle.marks = {0, ShardReport::kSpare};
    follow(ledger, reports, true);
    EXPECT_EQ(ledger.loans(0), Loans{});
    EXPECT_TRUE(ledger.is_scarce());

    stuck.marks = {};
    idle.marks = {0, ShardReport::kSpare | ShardReport::kReturned};
    follow(ledger, reports, true);
    EXPECT_EQ(ledger.loans(0), Loans{{2}});

    stuck.marks = {ShardReport::kDone};
    idle.marks = {0};
    follow(ledger, reports, true);
    EXPECT_EQ(ledger.loans(0), Loans{{3}}) << "all shards are open, so the next pass must begin";
}

TEST(ShardLedger, MemberWithSamplesGetsTheLastShard) {
    using train::ShardReport;
    train::ShardLedger ledger;
    ledger.set_slots(2);
    const ShardReport idle{{1, 7}, 1, ShardReport::Need::waits};
    const ShardReport stuck{{1, 7}, 1, ShardReport::Need::waits_with_samples};
    follow(ledger, std::array{&idle, &stuck}, true);
    EXPECT_EQ(ledger.loans(0), train::ShardLedger::Loans{});
    EXPECT_EQ(ledger.loans(1), train::ShardLedger::Loans{{0}});
}

TEST(ShardLedger, AnyWordsAreRefusedOrPackAgain) {
    std::mt19937_64 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): a test is repeatable
    int valid = 0;
    for (int trial = 0; trial < 20000; ++trial) {
        std::vector<std::uint64_t> words(random() % 12);
        std::ranges::generate(words, [&] { return random() % 4 << (random() % 6 == 0 ? 44 : 0); });
        const auto ledger = train::ShardLedger::unpack(words, 1);
        if (!ledger) continue;
        valid += ledger->loans(0).empty() ? 0 : 1;
        std::vector<std::uint64_t> packed;
        ledger->pack(packed, true);
        const auto again = train::ShardLedger::unpack(packed, 1);
        ASSERT_TRUE(again);
        EXPECT_EQ(again->loans(0), ledger->loans(0));
    }
    EXPECT_GT(valid, 0);
}

}  // namespace
}  // namespace pccl::sim::epochs
