// Trainers whose parameters, or parameters and outer state, are in the memory of a device, against the same training in host
// memory. The device is simulated: it runs work late, and the host cannot touch its memory.
#include <bit>
#include <cstdlib>
#include <cstring>
#include <filesystem>

#include "unit/train_device_model.h"

namespace pccl::train {
namespace {

using ::testing::HasSubstr;

struct Case {
    const char *name;
    pcclMethod_t method;
    void (*change)(pcclTrainerConfig_t &) = [](pcclTrainerConfig_t &) {};
    pcclDataType_t type = pcclFloat;
    std::vector<std::size_t> counts = {1000, 3, 77};
    bool state_on_device = true;  ///< whether the method can have its outer state on a device
    /// An element of the first tensor that the first peer's fifth step makes infinite.
    std::optional<std::size_t> flawed{};
};

struct Outcome {
    std::vector<Bytes> models;  ///< after each step of each peer
    std::vector<std::uint64_t> digests;
    pcclTrainerStatus_t status{};
    bool operator==(const Outcome &other) const { return models == other.models && digests == other.digests; }
};

constexpr int kPeers = 2;

/// Trains with two peers and returns the results of each.
std::vector<Outcome> train(const Case &c, Where where, int steps = 12) {
    pcclTrainerConfig_t config;
    set_defaults(config, c.method);
    config.sync_every = 3;
    config.min_peers = kPeers;
    config.rejoin_ms = 0;
    if (where == Where::everything) config.outer_state_device = pcclDeviceCuda;
    c.change(config);
    FakeRun run;
    FakeMail mail(run);
    std::vector<Outcome> outcomes(kPeers);
    std::vector<std::thread> threads;
    for (int id = 0; id < kPeers; ++id) {
        threads.emplace_back([&, id] {
            Outcome &out = outcomes[static_cast<std::size_t>(id)];
            DeviceModel model(c.counts, c.type, where != Where::host);
            std::unique_ptr<Trainer> trainer;
            Status outcome = Trainer::make(config, std::make_unique<OverHost>(run.peer(id)), model.parameters(), trainer);
            if (outcome) outcome = trainer->join();
            for (int i = 0; i < steps && outcome; ++i) {
                model.download();
                model.descend(id);
                if (c.flawed && id == 0 && i == 4) model.spoil(*c.flawed);
                outcome = trainer->step(false);
                model.download();
                out.models.push_back(model.bytes());
                out.digests.push_back(trainer->status().digest);
            }
            if (outcome) outcome = trainer->finish();
            EXPECT_TRUE(outcome) << c.name << ": " << outcome.what();
            model.download();
            out.models.push_back(model.bytes());
            if (trainer) out.status = trainer->status();
            trainer.reset();
            run.leave(id, static_cast<bool>(outcome));
        });
    }
    for (std::thread &thread : threads)
        thread.join();
    return outcomes;
}

class TrainerOnDevice : public testing::TestWithParam<Case> {};

TEST_P(TrainerOnDevice, HasTheBitsOfTheHost) {
    const auto expected = train(GetParam(), Where::host);
    ASSERT_GT(expected[0].status.outer_steps, 2U);
    EXPECT_EQ(train(GetParam(), Where::parameters), expected) << "parameters on the device";
    if (!GetParam().state_on_device) return;
    EXPECT_EQ(train(GetParam(), Where::everything), expected) << "outer state on the device";
}

void automatic(pcclTrainerConfig_t &c) { c.outer_optimizer = pcclOuterAuto; }

/// The staging buffer holds the first half of each of these two fragments.
void streams_automatically(pcclTrainerConfig_t &c) {
    c.outer_optimizer = pcclOuterAuto;
    c.fragment_pattern = pcclFragmentsEven;
}

const Case kCases[] = {
    {"Auto", pcclMethodDiLoCo, automatic, pcclFloat, {9, 200'001, 77}},
    {"AutoCO2", pcclMethodCO2, automatic},
    {"AutoStreaming", pcclMethodStreamingDiLoCo, automatic, pcclBFloat16},
    {"AutoStreamingOnThreads", pcclMethodStreamingDiLoCo, streams_automatically, pcclFloat, {2'300'001, 9}},
    {"FlawInStagedPartOfFirst", pcclMethodStreamingDiLoCo, streams_automatically, pcclFloat, {1000}, true, 7},
    {"FlawInRestOfFirst", pcclMethodStreamingDiLoCo, streams_automatically, pcclFloat, {1000}, true, 400},
    {"FlawInStagedPartOfSecond", pcclMethodStreamingDiLoCo, streams_automatically, pcclFloat, {1000}, true, 600},
    {"FlawInRestOfSecond", pcclMethodStreamingDiLoCo, streams_automatically, pcclFloat, {1000}, true, 900},
    {"FlawInMix", pcclMethodStreamingDiLoCo, [](pcclTrainerConfig_t &) {}, pcclFloat, {1000, 1000}, true, 7},
    {"AutoSparse", pcclMethodSparse, automatic},
    {"DiLoCo", pcclMethodDiLoCo},
    {"DiLoCoOfHalves", pcclMethodDiLoCo, [](pcclTrainerConfig_t &c) { c.outer_optimizer = pcclOuterHeavyBall; }, pcclFloat16},
    {"DiLoCoOfBfloats", pcclMethodDiLoCo, [](pcclTrainerConfig_t &c) { c.outer_optimizer = pcclOuterSgd; }, pcclBFloat16},
    {"Weighted", pcclMethodDiLoCo, [](pcclTrainerConfig_t &c) { c.weighted = true; }},
    {"Sharded", pcclMethodDiLoCo, [](pcclTrainerConfig_t &c) { c.sharded = true; }, pcclFloat, {1000, 3, 77}, false},
    {"Async", pcclMethodAsyncDiLoCo, [](pcclTrainerConfig_t &c) { c.newcomers = pcclNewcomersSharePending; }},
    {"Eager", pcclMethodEagerDiLoCo},
    {"Streaming", pcclMethodStreamingDiLoCo},
    {"StreamingCutTensors", pcclMethodStreamingDiLoCo, [](pcclTrainerConfig_t &c) { c.fragment_pattern = pcclFragmentsEven; },
     pcclBFloat16},
    {"Sparse", pcclMethodSparse},
    {"CO2", pcclMethodCO2, [](pcclTrainerConfig_t &) {}, pcclFloat, {1000, 3, 77}, false},
    {"Gossip", pcclMethodGossip, [](pcclTrainerConfig_t &c) { c.merge = pcclMergeSynchronous; }, pcclFloat, {1000, 3, 77}, false},
    {"LargerThanASlot",
     pcclMethodDiLoCo,
     [](pcclTrainerConfig_t &c) { c.sync_every = 4; },
     pcclFloat,
     {9, 1'300'000, 5, 1'000'000, 1}},
};
INSTANTIATE_TEST_SUITE_P(Methods, TrainerOnDevice, testing::ValuesIn(kCases), [](const auto &each) { return each.param.name; });

TEST(TrainerDevice, StreamingCrossesTheBusThreeTimesInARound) {
    constexpr std::size_t kCount = 100'000;
    const auto bytes_of = [](int steps) {
        const auto crossed = [] { return pccl_sim_figure(pccl_sim_bytes_to_host) + pccl_sim_figure(pccl_sim_bytes_to_device); };
        const std::uint64_t before = crossed();
        train({"", pcclMethodStreamingDiLoCo, streams_automatically, pcclFloat, {kCount}}, Where::parameters, steps);
        return crossed() - before;
    };
    bytes_of(6);  // the first use of the device is checked with copies
    EXPECT_EQ(bytes_of(9) - bytes_of(6), kPeers * 3 * kCount * sizeof(float));
}

/// A trainer without peers, whose outer state follows its parameters.
struct Alone {
    explicit Alone(
        Where where, void (*change)(pcclTrainerConfig_t &) = [](pcclTrainerConfig_t &) {}) {
        set_defaults(config, pcclMethodDiLoCo);
        config.sync_every = 1;
        if (where == Where::everything) config.outer_state_device = pcclDeviceCuda;
        change(config);
        made = Trainer::make(config, std::make_unique<OverHost>(run.peer(0)), model.parameters(), trainer);
    }
    pcclTrainerConfig_t config{};
    FakeRun run;
    DeviceModel model{{100, 20}, pcclFloat, true};
    std::unique_ptr<Trainer> trainer;
    Status made;
};

TEST(TrainerDevice, WaitsForTheStreamThatWritesTheParameters) {
    for (const Where where : {Where::parameters, Where::everything}) {
        void *const stream = pccl_sim_stream_create();
        Alone alone(where);
        alone.config.stream = stream;
        alone.config.outer_learning_rate = 1.0F;
        alone.config.outer_optimizer = pcclOuterSgd;  // the outer parameters become those of the only peer
        ASSERT_TRUE(
            Trainer::make(alone.config, std::make_unique<OverHost>(alone.run.peer(0)), alone.model.parameters(), alone.trainer));
        ASSERT_TRUE(alone.trainer->join());
        const Values late(100, 7.0F);
        pccl_sim_stream_write(stream, alone.model.parameters()[0].data, late.data(), 400, 20'000);
        ASSERT_TRUE(alone.trainer->step(false));
        Values outer(100);
        ASSERT_TRUE(alone.trainer->outer_parameters(0, outer.data()));
        EXPECT_EQ(outer, late);
        alone.trainer.reset();
        pccl_sim_stream_destroy(stream);
    }
}

TEST(TrainerDevice, WaitsForTheStreamThatWritesPinnedParameters) {
    if (!std::getenv("PCCL_TEST_GPU")) GTEST_SKIP() << "gpu_check.sh runs it";
    Alone alone(Where::host);
    void *const stream = alone.config.stream = pccl_sim_stream_create(), *const pinned = pccl_sim_allocate(-1, 400);
    std::memset(pinned, 0, 400);
    alone.config.outer_learning_rate = 1.0F;
    alone.config.outer_optimizer = pcclOuterSgd;
    ASSERT_TRUE(Trainer::make(alone.config, alone.run.peer(1), {{"w", pinned, 100}}, alone.trainer));
    ASSERT_TRUE(alone.trainer->join());
    const Values late(100, 7.0F);
    pccl_sim_stream_write(stream, pinned, late.data(), 400, 50'000);
    ASSERT_TRUE(alone.trainer->step(false));
    Values outer(100);
    ASSERT_TRUE(alone.trainer->outer_parameters(0, outer.data()));
    EXPECT_EQ(outer, late);
    alone.trainer.reset();
    pccl_sim_stream_destroy(stream);
    pccl_sim_free(pinned);
}

TEST(TrainerDevice, FailedDeviceFailsTheCallAndNotTheProcess) {
    for (const Where where : {Where::parameters, Where::everything}) {
        for (int more = 0; more < 8; ++more) {
            Alone alone(where);
            ASSERT_TRUE(alone.made) << alone.made.what();
            ASSERT_TRUE(alone.trainer->join());
            pccl_sim_fail_next(pccl_sim_work, more);
            Status outcome;
            for (int i = 0; i < 8 && outcome; ++i)
                outcome = alone.trainer->step(false);
            pccl_sim_fail_next(pccl_sim_work, -1);
            EXPECT_EQ(outcome.code(), pcclInternalError) << outcome.what();
            EXPECT_EQ(alone.trainer->step(false).code(), pcclInvalidUsage) << "the trainer has left the run";
        }
    }
}

TEST(TrainerDevice, MissingMemoryIsAnErrorWithAdvice) {
    pccl_sim_fail_next(pccl_sim_allocation, 2);  // after the two parameters
    const Alone state(Where::everything);
    EXPECT_THAT(state.made.what(), HasSubstr("Set `outer_state_device` to pcclDeviceCpu"));
    pccl_sim_fail_next(pccl_sim_pinned_allocation, 0);
    const Alone slot(Where::parameters);
    EXPECT_EQ(slot.made.code(), pcclInternalError);
    pccl_sim_fail_next(pccl_sim_pinned_allocation, -1);
}

TEST(TrainerDevice, RefusesWhatADeviceCannotDo) {
    const auto words = [](void (*change)(pcclTrainerConfig_t &)) {
        pcclTrainerConfig_t config, out;
        set_defaults(config, pcclMethodDiLoCo);
        config.outer_state_device = pcclDeviceCuda;
        change(config);
        return read_config(&config, out).what();
    };
    EXPECT_EQ(words([](pcclTrainerConfig_t &) {}), "");
    EXPECT_THAT(words([](pcclTrainerConfig_t &c) { c.method = pcclMethodCO2; }),
                HasSubstr("CO2 computes its outer steps on the host"));
    EXPECT_THAT(words([](pcclTrainerConfig_t &c) { c.method = pcclMethodGossip; }), HasSubstr("gossip computes"));
    EXPECT_THAT(words([](pcclTrainerConfig_t &c) { c.sharded = true; }), HasSubstr("`sharded`"));
    EXPECT_THAT(words([](pcclTrainerConfig_t &c) { c.state_file = "x"; }), HasSubstr("`state_file`"));

    Alone alone(Where::everything);
    float here = 0.0F;
    EXPECT_THAT(alone.trainer->relocate("p0", &here).what(), HasSubstr("'p0' is not on device 0"));
    void *const other = pccl_sim_allocate(1, 400);
    EXPECT_THAT(alone.trainer->relocate("p0", other).what(), HasSubstr("Move all parameters to one device"));
    pccl_sim_free(other);
}

TEST(TrainerDevice, ModelMovesToTheHostAfterTraining) {
    const std::string path = testing::TempDir() + "pccl-moved-checkpoint-" + std::to_string(getpid());
    Alone alone(Where::everything), loader(Where::parameters);
    Values on_host(100, 3.0F), loaded(100);
    ASSERT_TRUE(alone.trainer->join() && alone.trainer->finish());
    ASSERT_TRUE(alone.trainer->relocate("p0", on_host.data()) && alone.trainer->save_exact(path));
    ASSERT_TRUE(loader.trainer->relocate("p0", loaded.data()) && loader.trainer->load(path));
    EXPECT_EQ(loaded, on_host);
    EXPECT_THAT(alone.trainer->join().what(), HasSubstr("'p0' is not on device 0"));
    std::filesystem::remove(path);
}

TEST(TrainerDevice, CheckpointsMoveBetweenHostAndDevice) {
    const std::string path = testing::TempDir() + "pccl-device-checkpoint-" + std::to_string(getpid());
    Alone first(Where::everything), second(Where::parameters), third(Where::everything);
    ASSERT_TRUE(first.trainer->join());
    for (int i = 0; i < 3; ++i) {
        first.model.descend(0);
        ASSERT_TRUE(first.trainer->step(false));
        first.model.download();
    }
    const auto outer = [](const Alone &of) {
        Values values(100);
        EXPECT_TRUE(of.trainer->outer_parameters(0, values.data()));
        return values;
    };
    ASSERT_TRUE(first.trainer->save(path));
    ASSERT_TRUE(second.trainer->load(path));
    ASSERT_TRUE(second.trainer->save(path));
    ASSERT_TRUE(third.trainer->load(path));
    EXPECT_EQ(outer(second), outer(first));
    EXPECT_EQ(outer(third), outer(first));
    third.model.download();
    second.model.download();
    EXPECT_EQ(third.model.bytes(), second.model.bytes()) << "the parameters were set as well";
    std::filesystem::remove(path);
}

}  // namespace
}  // namespace pccl::train
