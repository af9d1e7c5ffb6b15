// Checkpoint files, and the memory of the outer state.
#include "train/state/outer_state.h"

#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <string>
#include <thread>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "train/settings/config.h"
#include "unit/train_parameters.h"

namespace pccl::train {
namespace {

using testing::HasSubstr;

class Files : public testing::Test {
protected:
    Files() {
        char pattern[] = "/tmp/pccl-train-XXXXXX";
        folder_ = mkdtemp(pattern);
    }
    ~Files() override { std::filesystem::remove_all(folder_); }
    std::string path(const char *name) const { return (folder_ / name).string(); }

    /// A state of three tensors, filled with consecutive numbers that begin at `first`.
    struct Held {
        explicit Held(float first, pcclFragments_t pattern = pcclFragmentsStrided, std::uint32_t fragments = 1,
                      bool momentum = true) {
            parameters = some_parameters({100, 7, 33});
            EXPECT_TRUE(make_layout(parameters, pattern, fragments, layout));
            pcclTrainerConfig_t config;
            set_defaults(config, pcclMethodDiLoCo);
            EXPECT_TRUE(state.open(config, "", layout, {momentum, true, false}));
            float next = first;
            for (const Parameter &p : parameters) {
                for (const Fragment &f : layout.fragments)
                    for (const Segment &segment : f.segments)
                        if (parameters[segment.parameter].name == p.name)
                            for (std::size_t i = 0; i < segment.count; ++i) {
                                state.parameters[segment.flat + i] = next;
                                if (momentum) state.momentum[segment.flat + i] = -next;
                                next += 1.0F;
                            }
            }
            state.counters.run.outer_steps = 17;
            state.counters.inner_steps = 1700;
        }
        std::vector<Parameter> parameters;
        Layout layout;
        OuterState state;
    };

    std::filesystem::path folder_;
};

TEST_F(Files, ReadBackEqualsTheWrittenStateInEveryLayout) {
    const Held written(1.0F);
    ASSERT_TRUE(save_state(path("c"), written.state, written.layout, written.parameters, 42));
    const std::uint64_t digest = written.state.digest();
    Held same(500.0F);
    std::uint64_t revision = 0;
    ASSERT_TRUE(load_state(path("c"), same.state, same.layout, same.parameters, revision));
    EXPECT_EQ(same.state.digest(), digest);
    EXPECT_EQ(revision, 42U);

    Held other(500.0F, pcclFragmentsEven, 3);
    ASSERT_TRUE(load_state(path("c"), other.state, other.layout, other.parameters, revision));
    ASSERT_TRUE(save_state(path("d"), other.state, other.layout, other.parameters, 42));
    ASSERT_TRUE(load_state(path("d"), same.state, same.layout, same.parameters, revision));
    EXPECT_EQ(same.state.digest(), digest);
    EXPECT_FALSE(std::filesystem::exists(path("c.new")));
}

TEST_F(Files, MissingMomentumIsZeroAndUnneededIsSkipped) {
    const Held without(1.0F, pcclFragmentsStrided, 1, false), with(1.0F);
    ASSERT_TRUE(save_state(path("without"), without.state, without.layout, without.parameters, 1));
    ASSERT_TRUE(save_state(path("with"), with.state, with.layout, with.parameters, 1));
    std::uint64_t revision = 0;
    Held a(9.0F), b(9.0F, pcclFragmentsStrided, 1, false);
    ASSERT_TRUE(load_state(path("without"), a.state, a.layout, a.parameters, revision));
    EXPECT_THAT(std::vector<float>(a.state.momentum, a.state.momentum + a.state.size), testing::Each(0.0F));
    ASSERT_TRUE(load_state(path("with"), b.state, b.layout, b.parameters, revision));
    EXPECT_EQ(b.state.digest(), without.state.digest());
}

TEST_F(Files, EveryDamageIsDetectedAndChangesNothing) {
    const Held written(1.0F);
    ASSERT_TRUE(save_state(path("c"), written.state, written.layout, written.parameters, 42));
    std::ifstream in(path("c"), std::ios::binary);
    const std::string good((std::istreambuf_iterator<char>(in)), {});
    Held held(500.0F);
    const std::uint64_t before = held.state.digest();
    std::uint64_t revision = 7;
    const auto refused = [&](const std::string &bytes) {
        std::ofstream(path("bad"), std::ios::binary) << bytes;
        const auto outcome = load_state(path("bad"), held.state, held.layout, held.parameters, revision);
        return outcome.code() == pcclInvalidArgument && outcome.what().find(path("bad")) != std::string::npos &&
               held.state.digest() == before && revision == 7;
    };
    for (std::size_t n = 0; n < good.size(); ++n)
        ASSERT_TRUE(refused(good.substr(0, n))) << "cut after " << n;
    ASSERT_TRUE(refused(good + "x"));
    for (std::size_t i = 0; i < good.size(); ++i) {
        std::string bad = good;
        bad[i] = static_cast<char>(bad[i] ^ (1 << (i % 8)));
        ASSERT_TRUE(refused(bad)) << "byte " << i;
    }
    EXPECT_THAT(load_state(path("none"), held.state, held.layout, held.parameters, revision).what(), HasSubstr("No such file"));
    auto renamed = held.parameters;
    renamed[1].name = "other";
    EXPECT_THAT(load_state(path("c"), held.state, held.layout, renamed, revision).what(), HasSubstr("'p1'"));
    renamed = held.parameters;
    renamed[1].count = 8;
    EXPECT_THAT(load_state(path("c"), held.state, held.layout, renamed, revision).what(),
                HasSubstr("7 elements in the file and 8 in the trainer"));
}

TEST_F(Files, NamesMatchWithoutWrapperParts) {
    Held written(1.0F), held(500.0F);
    written.parameters[0].name = "module._orig_mod.block.weight";
    written.parameters[1].name = "block.module.bias";
    held.parameters[0].name = "block.weight";
    held.parameters[1].name = "_fsdp_wrapped_module.block.bias";
    ASSERT_TRUE(save_state(path("c"), written.state, written.layout, written.parameters, 42));
    std::uint64_t revision = 0;
    ASSERT_TRUE(load_state(path("c"), held.state, held.layout, held.parameters, revision));
    EXPECT_EQ(held.state.digest(), written.state.digest());
    held.parameters[2].name = "module.block.weight";  // the unwrapped name is ambiguous
    EXPECT_THAT(load_state(path("c"), held.state, held.layout, held.parameters, revision).what(),
                HasSubstr("'module._orig_mod.block.weight'"));
}

TEST_F(Files, FailedWriteLeavesTheOldFile) {
    const Held written(1.0F);
    EXPECT_EQ(save_state(path("none/c"), written.state, written.layout, written.parameters, 1).code(), pcclInternalError);
    if (std::filesystem::exists("/dev/full")) {
        ASSERT_TRUE(save_state(path("c"), written.state, written.layout, written.parameters, 1));
        std::filesystem::create_symlink("/dev/full", path("c.new"));
        EXPECT_THAT(save_state(path("c"), written.state, written.layout, written.parameters, 2).what(), HasSubstr("No space"));
        Held held(5.0F);
        std::uint64_t revision = 0;
        EXPECT_TRUE(load_state(path("c"), held.state, held.layout, held.parameters, revision));
        EXPECT_EQ(revision, 1U);
    }
}

TEST_F(Files, PeersCanSaveToOnePathAtTheSameTime) {
    const Held one(1.0F), two(1000.0F);
    std::vector<std::thread> peers;
    for (const Held *held : {&one, &two, &one, &two}) {
        peers.emplace_back([this, held] {
            for (int i = 0; i < 50; ++i)
                EXPECT_TRUE(save_state(path("c"), held->state, held->layout, held->parameters, 1));
        });
    }
    std::uint64_t revision = 0;
    Held read(5.0F);
    for (auto &peer : peers) {
        peer.join();
        ASSERT_TRUE(load_state(path("c"), read.state, read.layout, read.parameters, revision));
        EXPECT_THAT(read.state.digest(), testing::AnyOf(one.state.digest(), two.state.digest()));
    }
    EXPECT_EQ(std::distance(std::filesystem::directory_iterator(folder_), {}), 1) << "a temporary file is left";
}

TEST_F(Files, StateCanBeInAFileOrInTheCallersBuffer) {
    Layout layout;
    ASSERT_TRUE(make_layout(some_parameters({1000}), pcclFragmentsStrided, 1, layout));
    pcclTrainerConfig_t config;
    set_defaults(config, pcclMethodDiLoCo);
    const Buffers which{true, true, false};
    {
        OuterState state;
        ASSERT_TRUE(state.open(config, path("state"), layout, which));
        state.parameters[0] = 1.0F;
        EXPECT_EQ(std::filesystem::file_size(path("state")), OuterState::bytes(layout, which));
    }
    EXPECT_THAT(OuterState().open(config, path("none/state"), layout, which).what(), HasSubstr("none/state"));
    std::vector<float> buffer(layout.size * 5 + 16);
    auto *aligned = reinterpret_cast<float *>((reinterpret_cast<std::uintptr_t>(buffer.data()) + 63) / 64 * 64);
    config.state_buffer = aligned;
    config.state_buffer_bytes = OuterState::bytes(layout, which);
    OuterState state;
    ASSERT_TRUE(state.open(config, "", layout, which));
    EXPECT_EQ(state.parameters, aligned);
    config.state_buffer_bytes -= 1;
    EXPECT_THAT(OuterState().open(config, "", layout, which).what(), HasSubstr("pcclTrainerStateBytes"));
    config.state_buffer = aligned + 1;
    EXPECT_THAT(OuterState().open(config, "", layout, which).what(), HasSubstr("64"));
}

}  // namespace
}  // namespace pccl::train
