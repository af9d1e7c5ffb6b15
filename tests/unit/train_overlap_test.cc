// AutoDiLoCo with the arithmetic of its syncs in the background, on the simulated device.
#include <filesystem>
#include <future>
#include <random>

#include "unit/train_device_model.h"

namespace pccl::train {
namespace {

constexpr std::size_t kOverlapFragment = 3000;
constexpr std::size_t kOverlapElements = 4 * kOverlapFragment;

/// A peer whose steps change all elements equally. So any difference within a fragment is a fault of a pass.
class UniformPeer {
public:
    struct Options {
        pcclDataType_t type = pcclFloat;
        Where where = Where::parameters;
        std::uint32_t peers = 2;
        /// The size of a lent staging buffer. Without it, the trainer allocates one.
        std::optional<std::size_t> staging_bytes{};
    };

    UniformPeer(FakeRun &run, int id, const Options &options)
        : run_(run), id_(id), type_(options.type), data_(pccl_sim_allocate(0, bytes())), stream_(pccl_sim_stream_create()) {
        write(Values(kOverlapElements, 1.0F));
        pcclTrainerConfig_t config;
        set_defaults(config, pcclMethodAutoDiLoCo);
        config.min_peers = options.peers;
        config.rejoin_ms = 0;
        config.stream = stream_;
        if (options.where == Where::everything) config.outer_state_device = pcclDeviceCuda;
        const Parameter parameter{"w", data_, kOverlapElements, type_, device::place_of(data_)};
        outcome = Trainer::make(config, std::make_unique<OverHost>(run.peer(id)), {parameter}, trainer);
        if (options.staging_bytes) {
            staging_ = pccl_sim_allocate(0, *options.staging_bytes + 1);
            trainer->queue_on(nullptr, std::span(static_cast<std::byte *>(staging_), *options.staging_bytes));
        }
        call([this] { return trainer->join(); });
    }
    ~UniformPeer() {
        trainer.reset();
        run_.leave(id_, static_cast<bool>(outcome));
        pccl_sim_stream_destroy(stream_);
        pccl_sim_free(staging_);
        pccl_sim_free(data_);
    }
    UniformPeer(const UniformPeer &) = delete;
    UniformPeer &operator=(const UniformPeer &) = delete;

    void call(const std::function<Status()> &function) {
        const Trainer::Use use(*trainer);
        if (outcome) outcome = function();
        status = trainer->status();
    }
    /// The step reaches the parameters after `delay_us`, in the order of the program's stream.
    void step(float change, unsigned delay_us = 500) {
        Values values = read();
        for (std::size_t first = 0; first < kOverlapElements; first += kOverlapFragment) {
            const auto [least, most] = std::ranges::minmax(std::span(values).subspan(first, kOverlapFragment));
            EXPECT_FALSE(most - least > 0.02F * std::abs(most)) << "from element " << first << ": " << least << " to " << most;
        }
        for (float &value : values)
            value += change;
        write(values, delay_us);
        call([this] { return trainer->step(false); });
    }
    void write(const Values &values, unsigned delay_us = 0) {
        Bytes raw(bytes());
        store(type_, values.data(), raw.data(), values.size());
        pccl_sim_stream_write(stream_, data_, raw.data(), raw.size(), delay_us);
    }
    Values read() const {
        Bytes raw(bytes());
        pccl_sim_stream_read(stream_, raw.data(), data_, raw.size());
        pccl_sim_stream_wait(stream_);
        Values values(kOverlapElements);
        load(type_, raw.data(), values.data(), values.size());
        return values;
    }
    Values finish() {
        call([this] { return trainer->finish(true); });
        EXPECT_TRUE(outcome) << outcome.what();
        return read();
    }
    bool has_ended() const { return !outcome || (status.events & PCCL_TRAINER_RUN_MODEL) != 0; }

    std::unique_ptr<Trainer> trainer;
    Status outcome;
    pcclTrainerStatus_t status{};

private:
    std::size_t bytes() const { return kOverlapElements * parameter_bytes(type_); }

    FakeRun &run_;
    const int id_;
    const pcclDataType_t type_;
    void *const data_;
    void *const stream_;
    void *staging_ = nullptr;
};

/// Runs `program` at two peers, and returns their final model, which must be the same.
Values train_two(const UniformPeer::Options &first, const std::function<void(UniformPeer &, int id)> &program) {
    FakeRun run;
    FakeMail mail(run);
    const auto live = [&](int id) {
        UniformPeer peer(run, id, id == 0 ? first : UniformPeer::Options{.type = first.type});
        program(peer, id);
        return peer.finish();
    };
    auto other = std::async(std::launch::async, live, 1);
    Values model = live(0);
    EXPECT_TRUE(model == other.get()) << "the final models differ";
    return model;
}

void rise_for_syncs(UniformPeer &peer, std::uint64_t syncs, float change) {
    while (!peer.has_ended() && peer.status.outer_steps < syncs)
        peer.step(change);
}

TEST(Overlap, EveryPlaceAndBufferSizeKeepsAFragmentTogether) {
    constexpr std::size_t kAll = 4 * kOverlapFragment;
    for (const pcclDataType_t type : {pcclFloat, pcclFloat16}) {
        for (const UniformPeer::Options &options :
             std::initializer_list<UniformPeer::Options>{{.type = type},
                                                         {.type = type, .where = Where::everything},
                                                         {.type = type, .staging_bytes = kAll / 5 + 1},
                                                         {.type = type, .staging_bytes = 0},
                                                         {.type = type, .where = Where::everything, .staging_bytes = 100}}) {
            const Values model =
                train_two(options, [](UniformPeer &peer, int id) { rise_for_syncs(peer, 24, id == 0 ? 0.25F : 0.5F); });
            EXPECT_GT(std::ranges::min(model), 4.0F);
        }
    }
}

TEST(Overlap, LonePeerKeepsTheBitsOfItsOwnSteps) {
    FakeRun run;
    FakeMail mail(run);
    UniformPeer peer(run, 0, {.peers = 1});
    float expected = 1.0F;
    while (peer.outcome && peer.status.outer_steps < 20) {
        peer.step(0.1F);
        expected += 0.1F;
        ASSERT_TRUE(peer.read() == Values(kOverlapElements, expected)) << "step " << peer.status.inner_steps;
    }
    EXPECT_TRUE(peer.finish() == Values(kOverlapElements, expected));
}

/// The averages move a resting peer by less than half of the spacing of its type.
TEST(Overlap, SmallOuterStepsOfSixteenBitsAddUp) {
    FakeRun run;
    FakeMail mail(run);
    std::atomic<bool> has_followed = false;
    auto other = std::async(std::launch::async, [&] {
        UniformPeer peer(run, 1, {.type = pcclBFloat16});
        for (std::uint64_t syncs = 0; !peer.has_ended() && !has_followed;) {
            const bool has_new_round = peer.status.outer_steps >= syncs + 8;
            syncs += has_new_round ? 8 : 0;
            peer.step(has_new_round ? 0x1p-7F : 0.0F);
        }
        peer.finish();
    });
    UniformPeer peer(run, 0, {.type = pcclBFloat16});
    while (!peer.has_ended() && peer.status.outer_steps < 2000 && std::ranges::min(peer.read()) < 1.03F)
        peer.step(0.0F);
    EXPECT_GE(std::ranges::min(peer.read()), 1.03F);
    has_followed = true;
    peer.finish();
    other.get();
}

TEST(Overlap, ReadersOfTheStateLoseNoCorrection) {
    const std::string path = testing::TempDir() + "pccl-overlap-" + std::to_string(getpid());
    std::atomic<unsigned> compared = 0;
    const Values model = train_two({}, [&](UniformPeer &peer, int id) {
        // Only the other peer moves, so each merge gives this one the outer parameters unless a reader has misplaced its base.
        std::minstd_rand random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): the test is repeatable
        while (!peer.has_ended() && compared < 30) {
            peer.step(id == 0 ? 0.0F : 0.25F);
            if (id != 0) continue;
            if (const pcclTrainerStatus_t merged = peer.status; (merged.events & PCCL_TRAINER_OUTER_STEP) != 0) {
                Values outer(kOverlapElements);
                peer.call([&] { return peer.trainer->outer_parameters(0, outer.data()); });
                if (merged.outer_steps != peer.status.outer_steps) continue;
                EXPECT_THAT(peer.read(), testing::Pointwise(testing::FloatNear(1e-4F * outer.front()), outer));
                ++compared;
            }
            std::this_thread::sleep_for(std::chrono::milliseconds(random() % 7));
            if (random() % 3 == 0) peer.call([&] { return peer.trainer->save_exact(path); });
        }
    });
    EXPECT_GT(std::ranges::min(model), 2.0F);
    std::filesystem::remove(path);
}

TEST(Overlap, ValueThatIsNotFiniteIsLeftOutAndHealed) {
    const Values model = train_two({}, [](UniformPeer &peer, int id) {
        rise_for_syncs(peer, 8, 0.25F);
        peer.step(id == 0 ? NAN : 0.25F);
        rise_for_syncs(peer, peer.status.outer_steps + 16, 0.25F);
        EXPECT_GT(peer.status.non_finite_rounds, 0U);
        EXPECT_EQ(first_not_finite(peer.read().data(), kOverlapElements), kOverlapElements);
    });
    EXPECT_EQ(first_not_finite(model.data(), model.size()), model.size());
}

/// The reset of the last fragment is only queued when its sync begins. A copy of its earlier values would be sent negated.
TEST(Overlap, CopyFollowsAResetOfTheSameCall) {
    for (int repetition = 0; repetition < 20; ++repetition) {
        FakeRun run;
        FakeMail mail(run);
        UniformPeer peer(run, 0, {.where = Where::everything, .peers = 1});
        Values values(kOverlapElements, 1.0F);
        std::fill_n(&values[2 * kOverlapFragment], kOverlapFragment, NAN);
        std::fill_n(&values[3 * kOverlapFragment], kOverlapFragment, 200.0F);
        peer.write(values);
        peer.call([&] { return peer.trainer->step(true); });
        peer.step(0.0F);
        ASSERT_TRUE(peer.finish() == Values(kOverlapElements, 1.0F)) << repetition;
    }
}

TEST(Overlap, FailedDeviceFailsAStep) {
    for (int more = 0; more < 10; ++more) {
        FakeRun run;
        FakeMail mail(run);
        UniformPeer peer(run, 0, {.peers = 1});
        pccl_sim_fail_next(pccl_sim_work, more);
        rise_for_syncs(peer, 20, 0.25F);
        pccl_sim_fail_next(pccl_sim_work, -1);
        EXPECT_EQ(peer.outcome.code(), pcclInternalError) << more << ": " << peer.outcome.what();
    }
}

TEST(SimulatedClock, CountsTheBusOnlyForAStreamThatWaitsForIt) {
    constexpr std::size_t kBytes = 5'500'000;
    void *const stream = pccl_sim_stream_create();
    void *const on_device = pccl_sim_allocate(0, kBytes);
    void *const pinned = pccl_sim_allocate(-1, kBytes);
    auto queue = device::make_queue({0});
    ASSERT_TRUE(queue);
    (*queue)->copy(pinned, on_device, kBytes);
    EXPECT_EQ(pccl_sim_stream_clock(stream), 0.0);
    (*queue)->release_to(stream);
    EXPECT_NEAR(pccl_sim_stream_clock(stream), 100e-6 + 2 * 10e-6, 1e-9);
    pccl_sim_stream_destroy(stream);
    pccl_sim_free(pinned);
    pccl_sim_free(on_device);
}

}  // namespace
}  // namespace pccl::train
