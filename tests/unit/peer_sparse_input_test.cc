// The entries that a member sends in a sparse all-reduce, and the residual that it keeps.
#include "peer/ops/sparse_input.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <random>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace pccl::peer {
namespace {

using op::SparseValues;
using ::testing::HasSubstr;
using Floats = std::vector<float>;

const SparseValues kFormats[] = {SparseValues::float32, SparseValues::float16, SparseValues::four_bits, SparseValues::two_bits};

/// Integers, whose sums are exact.
Floats whole_numbers(std::size_t count) {
    std::mt19937 random(1);
    Floats x(count);
    std::ranges::generate(x, [&] { return static_cast<float>(static_cast<int>(random() % 2001) - 1000); });
    return x;
}

Floats sent(const SparseInput &input, SparseValues format, std::size_t count) {
    Floats out(count);
    EXPECT_TRUE(kernel::expand_sparse(format, input.packed(0, input.chunks()), count, out.data()));
    return out;
}

TEST(SparseInput, SentValuesAndResidualAddUpToTheInput) {
    const Floats x = whole_numbers(10000);
    for (const SparseValues format : kFormats) {
        for (const bool in_place : {false, true}) {
            Floats values = x, separate(x.size());
            Floats &residual = in_place ? values : separate;
            const SparseInput input(format, {values.data(), nullptr, 0, residual.data()}, x.size(), 64);
            const Floats out = sent(input, format, x.size());
            EXPECT_EQ(std::ranges::count_if(out, [](float value) { return value != 0.0F; }), 3 * 64);
            EXPECT_EQ(values, x) << "nothing changes before the operation has succeeded";
            input.write_residual();
            for (std::size_t i = 0; i < x.size(); ++i) {
                ASSERT_EQ(residual[i], x[i] - out[i]);
                ASSERT_TRUE(format != SparseValues::float32 || residual[i] + out[i] == x[i]);
            }
        }
    }
}

/// The sum of everything that is sent, and what is left, equal the sum of all inputs exactly.
TEST(SparseInput, NothingIsLostOverManyRounds) {
    Floats residual(5000), total(5000), all_sent(5000);
    for (int round = 0; round < 50; ++round) {
        const Floats x = whole_numbers(5000);
        for (std::size_t i = 0; i < x.size(); ++i) {
            total[i] += x[i];
            residual[i] += x[i];
        }
        const SparseInput input(SparseValues::float32, {residual.data(), nullptr, 0, residual.data()}, x.size(), 32);
        const Floats out = sent(input, SparseValues::float32, x.size());
        input.write_residual();
        for (std::size_t i = 0; i < x.size(); ++i)
            all_sent[i] += out[i];
    }
    for (std::size_t i = 0; i < total.size(); ++i)
        ASSERT_EQ(all_sent[i] + residual[i], total[i]);
}

TEST(SparseInput, ListedEntriesAreSent) {
    const std::vector<std::uint64_t> positions{0, 5, 4095, 4096, 9999};
    const Floats values{1, 0, -3, 4, 5};
    for (const SparseValues format : kFormats) {
        Floats residual(values.size());
        auto passed = positions;
        const SparseInput input(format, {values.data(), passed.data(), passed.size(), residual.data()}, 10000, 64);
        passed.assign(passed.size(), 0);  // the program can use this memory again after a launch
        const Floats out = sent(input, format, 10000);
        EXPECT_EQ(out[5], 0.0F);
        EXPECT_EQ(std::ranges::count_if(out, [](float value) { return value != 0.0F; }), 4);
        input.write_residual();
        for (std::size_t i = 0; i < positions.size(); ++i)
            EXPECT_EQ(residual[i], values[i] - out[positions[i]]);
    }
}

TEST(SparseInput, CanBeEmpty) {
    const SparseInput nothing(SparseValues::two_bits, {}, 10000, 64);
    EXPECT_EQ(nothing.packed(0, 3).size(), 6U);
    EXPECT_EQ(sent(nothing, SparseValues::two_bits, 10000), Floats(10000));
    nothing.write_residual();
}

TEST(SparseInput, RefusesWhatIsNotFinite) {
    Floats x(10000, 1.0F);
    x[5000] = std::numeric_limits<float>::quiet_NaN();
    EXPECT_THAT(SparseInput(SparseValues::two_bits, {x.data()}, x.size(), 1).refusal(), HasSubstr("element 5000"));
    const std::uint64_t position = 7;
    const float value = std::numeric_limits<float>::infinity();
    EXPECT_THAT(SparseInput(SparseValues::two_bits, {&value, &position, 1}, 100, 1).refusal(), HasSubstr("element 0"));
}

}  // namespace
}  // namespace pccl::peer
