// The checks and warnings of a trainer's configuration, and configurations of other releases.
#include "train/settings/config.h"

#include <cstddef>
#include <cstring>
#include <string>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace pccl::train {
namespace {

using testing::HasSubstr;

TEST(Config, OlderHeaderIsReadAndNewerOnlyWithDefaults) {
    struct {
        pcclTrainerConfig_t config;
        std::uint64_t more = 0;
    } newer;
    ASSERT_EQ(pcclTrainerConfigInitSized(&newer.config, sizeof newer, pcclMethodCO2), pcclSuccess);
    pcclTrainerConfig_t out;
    EXPECT_TRUE(read_config(&newer.config, out));
    newer.more = 1;
    EXPECT_THAT(read_config(&newer.config, out).what(), HasSubstr("newer library"));

    struct {
        pcclTrainerConfig_t config;
        unsigned char guard = 0xA5;
    } older;
    std::memset(static_cast<void *>(&older), 0xA5, sizeof older);
    const std::size_t size = offsetof(pcclTrainerConfig_t, newcomers);
    ASSERT_EQ(pcclTrainerConfigInitSized(&older.config, size, pcclMethodDiLoCo), pcclSuccess);
    for (std::size_t i = size; i < sizeof older; ++i)
        ASSERT_EQ(reinterpret_cast<unsigned char *>(&older)[i], 0xA5) << i;
    older.config.sync_every = 9;
    ASSERT_TRUE(read_config(&older.config, out));
    EXPECT_EQ(out.sync_every, 9U);
    EXPECT_EQ(out.min_peers, 1U);
    older.config.struct_size = 0;
    EXPECT_FALSE(read_config(&older.config, out));
}

TEST(Config, WarnsOfDivergingSettings) {
    const auto words = [](pcclMethod_t method, pcclOuterOptimizer_t optimizer, float rate, float momentum) {
        pcclTrainerConfig_t config;
        set_defaults(config, method);
        config.outer_optimizer = optimizer;
        config.outer_learning_rate = rate;
        config.outer_momentum = momentum;
        config.min_peers = 4;
        return warning(config);
    };
    for (const auto method : {pcclMethodLocal, pcclMethodDiLoCo, pcclMethodAsyncDiLoCo, pcclMethodEagerDiLoCo,
                              pcclMethodStreamingDiLoCo, pcclMethodCO2}) {
        pcclTrainerConfig_t config;
        set_defaults(config, method);
        EXPECT_EQ(warning(config), "") << method;
    }
    EXPECT_THAT(words(pcclMethodAsyncDiLoCo, pcclOuterNesterov, 0.7F, 0.9F), HasSubstr("below 0.253"));
    EXPECT_EQ(words(pcclMethodAsyncDiLoCo, pcclOuterNesterov, 0.2F, 0.9F), "");
    EXPECT_THAT(words(pcclMethodEagerDiLoCo, pcclOuterNesterov, 0.7F, 0.9F), HasSubstr("likely to diverge"));
    EXPECT_EQ(words(pcclMethodEagerDiLoCo, pcclOuterNesterov, 0.4F, 0.9F), "");
    EXPECT_EQ(words(pcclMethodDiLoCo, pcclOuterNesterov, 1.3F, 0.9F), "");
    EXPECT_THAT(words(pcclMethodDiLoCo, pcclOuterNesterov, 1.4F, 0.9F), HasSubstr("1.357"));
    EXPECT_THAT(words(pcclMethodCO2, pcclOuterHeavyBall, 1.0F, 0.6F), HasSubstr("below 0.8"));
}

TEST(Config, RefusalNamesTheField) {
    const auto words = [](pcclMethod_t method, const auto &change) {
        pcclTrainerConfig_t config, out;
        set_defaults(config, method);
        change(config);
        return read_config(&config, out).what();
    };
    using C = pcclTrainerConfig_t;
    EXPECT_THAT(words(pcclMethodDiLoCo, [](C &c) { c.sync_every = 0; }), HasSubstr("sync_every"));
    EXPECT_THAT(words(pcclMethodDiLoCo, [](C &c) { c.outer_momentum = 1.0F; }), HasSubstr("outer_momentum"));
    EXPECT_THAT(words(pcclMethodDiLoCo, [](C &c) { c.outer_learning_rate = -1.0F; }), HasSubstr("outer_learning_rate"));
    EXPECT_THAT(words(pcclMethodDiLoCo, [](C &c) { c.round_ms = 5; }), HasSubstr("weighted"));
    EXPECT_THAT(words(pcclMethodStreamingDiLoCo, [](C &c) { c.overlap_steps = 100; }), HasSubstr("overlap_steps"));
    EXPECT_THAT(words(pcclMethodStreamingDiLoCo, [](C &c) { c.mixing = 1.5F; }), HasSubstr("mixing"));
    EXPECT_THAT(words(pcclMethodStreamingDiLoCo, [](C &c) { c.fragments = 0; }), HasSubstr("fragments"));
    EXPECT_THAT(words(pcclMethodCO2, [](C &c) { c.outer_optimizer = pcclOuterSgd; }), HasSubstr("outer_optimizer"));
    EXPECT_THAT(words(pcclMethodCO2, [](C &c) { c.penalty = 0.5F; }), HasSubstr("penalty"));
    EXPECT_THAT(words(pcclMethodDiLoCo, [](C &c) { c.non_finite = static_cast<pcclNonFinite_t>(2); }), HasSubstr("non_finite"));
    EXPECT_THAT(words(pcclMethodDiLoCo, [](C &c) { c.method = static_cast<pcclMethod_t>(99); }), HasSubstr("method"));
}

TEST(Config, NamesAnEnumerationWithAnUnknownNumber) {
    pcclTrainerConfig_t c, out;
    const auto refuses = [&](pcclMethod_t method, void *field, const char *name) {
        for (const int number : {-1, 99, 256}) {
            set_defaults(c, method);
            if (method == pcclMethodDiLoCo) c.quantization = {pcclUint8, pcclQuantMinMax};
            std::memcpy(field, &number, sizeof number);
            EXPECT_THAT(read_config(&c, out).what(), HasSubstr(name)) << number;
        }
    };
    refuses(pcclMethodDiLoCo, &c.outer_optimizer, "`outer_optimizer`");
    refuses(pcclMethodDiLoCo, &c.newcomers, "`newcomers`");
    refuses(pcclMethodDiLoCo, &c.outer_state_device, "`outer_state_device`");
    refuses(pcclMethodDiLoCo, &c.quantization.algorithm, "`quantization.algorithm`");
    refuses(pcclMethodDiLoCo, &c.quantization.quantized_datatype, "`quantization.quantized_datatype`");
    refuses(pcclMethodStreamingDiLoCo, &c.fragment_pattern, "`fragment_pattern`");
    refuses(pcclMethodCO2, &c.penalty_mode, "`penalty_mode`");
    refuses(pcclMethodGossip, &c.graph, "`graph`");
    refuses(pcclMethodGossip, &c.partners, "`partners`");
    refuses(pcclMethodGossip, &c.merge, "`merge`");
    refuses(pcclMethodGossip, &c.variance, "`variance`");
    refuses(pcclMethodSparse, &c.sparse_mean, "`sparse_mean`");
}

}  // namespace
}  // namespace pccl::train
