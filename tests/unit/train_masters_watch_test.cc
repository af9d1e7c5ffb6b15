// The check that a C program does not overwrite the averages from its master weights.
#include "train/program/masters_watch.h"

#include <bit>
#include <cstdint>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace pccl::train {
namespace {

/// Pulls one bfloat16 parameter towards 1, while each tenth step averages it with 3. Returns the first error, or "".
std::string error_of_training(bool keeps_masters) {
    std::uint16_t bits = 0;
    float master = 0.0F;
    const std::vector<Parameter> parameters{{.name = "w", .data = &bits, .count = 1, .type = pcclBFloat16}};
    const auto value = [&] { return std::bit_cast<float>(std::uint32_t{bits} << 16U); };
    const auto set = [&](float to) { bits = static_cast<std::uint16_t>(std::bit_cast<std::uint32_t>(to) >> 16U); };
    MastersWatch watch;
    for (int step = 1; step <= 2000; ++step) {
        if (!keeps_masters) master = value();
        master += 0.05F * (1.0F - master);
        set(master);
        if (const Status checked = watch.before_step(parameters); !checked) return checked.what();
        if (step % 10 == 0) set((value() + 3.0F) / 2.0F);
        watch.after_step(parameters);
    }
    return "";
}

TEST(MastersWatch, OverwrittenAveragesAreAnError) { EXPECT_THAT(error_of_training(true), testing::HasSubstr("master weights")); }

TEST(MastersWatch, ProgramThatKeepsTheAveragesPasses) { EXPECT_EQ(error_of_training(false), ""); }

}  // namespace
}  // namespace pccl::train
