// The average of the sparse method: equal to DiLoCo's if everything is sent, and without loss of a value that is not.
#include "train/average/sparse_average.h"

#include <numeric>

#include "unit/train_local_training.h"

namespace pccl::train {
namespace {

TEST(SparseAverage, EqualsDiLoCoToTheBitIfAllValuesAreSent) {
    std::map<pcclMethod_t, std::map<int, Log>> logs;
    for (const pcclMethod_t method : {pcclMethodDiLoCo, pcclMethodSparse}) {
        LocalTraining training(method);
        training.config.outer_optimizer = pcclOuterSgd;
        training.config.outer_momentum = 0.0F;
        training.config.outer_learning_rate = 0.7F;
        training.config.sync_every = 10;
        training.config.sparse_keep = 4096;
        training.config.sparse_bits = 32;
        logs[method] = training.train(3);
        expect_parity(logs[method]);
    }
    EXPECT_EQ(logs[pcclMethodSparse].at(0).status.outer_steps, 6U);
    EXPECT_EQ(logs[pcclMethodSparse].at(0).outer, logs[pcclMethodDiLoCo].at(0).outer);
}

/// Two peers that contribute once, and their residuals.
class TwoPeers : public ::testing::Test {
protected:
    static constexpr std::size_t kCount = 5000;

    TwoPeers() {
        run.seat({0, 1});
        set_defaults(config, pcclMethodSparse);
        config.error_decay = 1.0F;
        config.sparse_bits = 32;
        config.sparse_keep = 10;
        for (int id = 0; id < 2; ++id) {
            contributions[id].resize(kCount);
            std::iota(contributions[id].begin(), contributions[id].end(), static_cast<float>(1 + 100 * id));
            residuals[id].assign(kCount, 2.0F);
            collectives[id] = run.peer(id);
        }
    }

    Status attempt(int id, Values &average) {
        Contribution c;
        c.send = contributions[id].data();
        c.recv = average.data();
        c.count = kCount;
        StoredAverage result;
        c.result = &result;
        Values next(kCount);
        c.residual = residuals[id].data();
        c.next_residual = next.data();
        Average out;
        const std::vector<Parameter> none;
        const auto arithmetic = make_arithmetic({}, none, nullptr);
        PCCL_TRY(SparseAverage(*collectives[id], **arithmetic, config).attempt(c, out));
        residuals[id] = next;
        return {};
    }

    FakeRun run;
    pcclTrainerConfig_t config{};
    std::map<int, Values> contributions, residuals;
    std::map<int, std::unique_ptr<Collectives>> collectives;
};

TEST_F(TwoPeers, KeepWhatTheyHaveNotSent) {
    std::map<int, Values> averages{{0, Values(kCount)}, {1, Values(kCount)}};
    std::thread other([&] { EXPECT_TRUE(attempt(1, averages[1])); });
    EXPECT_TRUE(attempt(0, averages[0]));
    other.join();
    EXPECT_EQ(averages[0], averages[1]);
    for (std::size_t i = 0; i < kCount; ++i) {
        const float given = contributions[0][i] + contributions[1][i] + 4.0F;
        ASSERT_EQ(2.0F * averages[0][i] + residuals[0][i] + residuals[1][i], given) << "element " << i;
    }
    EXPECT_EQ(std::ranges::count(residuals[0], 0.0F), 20);
}

TEST_F(TwoPeers, KeepTheirResidualsWhenARoundIsLost) {
    const Values before = residuals[0];
    Values average(kCount);
    std::thread other([&] {
        while (run.calls(0) < 3)  // peer 0 has launched its operations
            std::this_thread::yield();
        run.leave(1);
    });
    EXPECT_EQ(attempt(0, average).code(), pcclRankConnectionLost);
    other.join();
    EXPECT_EQ(residuals[0], before);
    EXPECT_TRUE(attempt(0, average));
    EXPECT_EQ(average, contributions[0]) << "a peer that is alone applies its whole contribution";
    EXPECT_EQ(residuals[0], before);
}

}  // namespace
}  // namespace pccl::train
