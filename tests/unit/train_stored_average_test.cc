// Averages in their wire forms, the fused step, and the memory that a trainer needs.
#include <random>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "kernel/quantize.h"
#include "kernel/sparse.h"
#include "train/average/host_step.h"
#include "train/compute/arithmetic.h"
#include "train/settings/config.h"
#include "train/settings/memory_need.h"

namespace pccl::train::stored {
namespace {

using Floats = std::vector<float>;
constexpr std::size_t kStored = 3 * 4096 + 77;

Floats noise(std::size_t count, unsigned seed) {
    std::mt19937 random(seed);
    Floats values(count);
    std::ranges::generate(values, [&] { return std::normal_distribution<float>()(random); });
    return values;
}

/// Chunks arrive out of order and begin in the middle of a unit, as those of a ring do. Returns the plain values.
Floats fill_packed(StoredAverage &average, op::Quantization how, bool at_own_place) {
    Floats values = noise(kStored, 1);
    for (const op::Span span : {op::Span{4352, 7936}, op::Span{12288, 77}, op::Span{0, 4352}}) {
        std::vector<std::byte> packed(kernel::packed_bytes(how, op::Type::f32, span.count));
        kernel::quantize_input(how, op::Type::f32, packed.data(), &values[span.begin], span.count);
        kernel::dequantize_output(how, op::Type::f32, &values[span.begin], packed.data(), span.count);
        average.add_packed(how, span, packed.data(), at_own_place);
    }
    return values;
}

Floats fill_sparse(StoredAverage &average) {
    Floats values(kStored, 0.0F);
    std::vector<std::byte> all, packed(kernel::kMostSparseBytes);
    for (std::size_t first = 0; first < kStored; first += op::kSparseChunk) {
        const kernel::SparseEntries entries{2, {3, 70}, {1.5F, -static_cast<float>(first + 1)}};
        values[first + 3] = entries.values[0];
        values[first + 70] = entries.values[1];
        const std::size_t length = std::min(op::kSparseChunk, kStored - first);
        const std::size_t bytes = kernel::pack_sparse(op::SparseValues::float32, entries, length, packed.data());
        all.insert(all.end(), packed.begin(), packed.begin() + static_cast<std::ptrdiff_t>(bytes));
    }
    EXPECT_TRUE(average.add_sparse(op::SparseValues::float32, {0, kStored}, all));
    return values;
}

TEST(StoredAverage, EveryRangeOfEveryFormHasThePlainBits) {
    const std::vector<Parameter> none;
    const auto arithmetic = make_arithmetic({}, none, nullptr);
    std::mt19937 random(2);  // NOLINT(cert-msc*)
    for (int form = 0; form < 5; ++form) {
        Floats memory = noise(padded(kStored), 3), expected(memory.begin(), memory.begin() + kStored);
        StoredAverage average;
        average.reset(memory.data(), kStored);
        if (form == 1) expected = fill_packed(average, {op::Quant::block_scale, op::Type::i8, 32}, false);
        if (form == 2) expected = fill_packed(average, {op::Quant::block_scale, op::Type::u2, 512}, true);
        if (form == 3) expected = fill_packed(average, {op::Quant::min_max, op::Type::u16}, true);
        if (form == 4) expected = fill_sparse(average);
        EXPECT_EQ(average.is_small(), form != 0);
        average.divide(**arithmetic, 3.0F);
        divide(expected.data(), 3.0F, kStored);
        for (int trial = 0; trial < 100; ++trial) {
            const std::size_t first = random() % kStored, count = 1 + random() % (kStored - first);
            const Floats part(&expected[first], &expected[first] + count);
            Floats copied(count), decoded(count);
            std::vector<std::byte> bytes;
            ASSERT_TRUE(average.copy(first, count, copied.data()) && average.encode(first, count, bytes));
            ASSERT_TRUE(StoredAverage::decode(bytes, first, decoded));
            ASSERT_TRUE(copied == part && decoded == part) << "form " << form << ", " << first << " + " << count;
            bytes.pop_back();
            EXPECT_FALSE(StoredAverage::decode(bytes, first, decoded));
        }
        EXPECT_TRUE(std::ranges::equal(std::span(average.expand(), kStored), expected)) << "form " << form;
    }
}

struct Stepped {
    pcclTrainerConfig_t config{};
    std::vector<std::uint16_t> model = std::vector<std::uint16_t>(40 * kSurveyChunk + 5);
    std::vector<Parameter> parameters{{"a", model.data(), 1001, pcclBFloat16},
                                      {"b", &model[1001], model.size() - 1001, pcclBFloat16}};
    Layout layout;
    OuterState state;
    Floats gradient;
    StoredAverage average;

    explicit Stepped(pcclMethod_t method) {
        set_defaults(config, method);
        EXPECT_TRUE(make_layout(parameters, pcclFragmentsEven, fragments_of(config), layout));
        EXPECT_TRUE(state.open(config, "", layout, {.momentum = true}));
        state.keeps_survey = true;
        const Floats some = noise(4099, 4);
        for (std::size_t i = 0; i < fragment().count; ++i)
            gradient.push_back(state.parameters[fragment().first + i] = some[i % some.size()]);
        average.reset(gradient.data(), gradient.size());
    }
    const Fragment &fragment() const { return layout.fragments.back(); }
    StepFactors factors() const { return {2.0, config.outer_learning_rate, config.outer_momentum}; }
    std::size_t step(double &squares) {
        average.reset(gradient.data(), gradient.size());
        average.scan({0, gradient.size()});
        return HostStep{OuterRule(config), state, fragment(), average, factors(), &parameters}.make(squares);
    }
};

TEST(HostStep, HasTheBitsAndTheDigestOfSeparatePasses) {
    for (const pcclMethod_t method : {pcclMethodDiLoCo, pcclMethodStreamingDiLoCo, pcclMethodCO2}) {
        Stepped s(method);
        const std::size_t count = s.fragment().count;
        Floats p = s.gradient, v(count, 0.0F);
        double squares = 0.0;
        ASSERT_EQ(s.step(squares), count);
        EXPECT_EQ(squares, OuterRule(s.config).step(p.data(), v.data(), s.gradient.data(), s.factors(), count));
        EXPECT_TRUE(std::equal(p.begin(), p.end(), s.state.parameters + s.fragment().first));
        EXPECT_TRUE(std::equal(v.begin(), v.end(), s.state.momentum + s.fragment().first));
        std::vector<std::uint16_t> narrowed(count);
        store(pcclBFloat16, p.data(), narrowed.data(), count);
        EXPECT_TRUE(std::equal(narrowed.rbegin(), narrowed.rend(), s.model.rbegin()));
        const std::uint64_t kept = s.state.digest();
        s.state.keeps_survey = false;
        EXPECT_EQ(kept, s.state.digest());
    }
}

TEST(HostStep, OverflowChangesNothing) {
    Stepped s(pcclMethodDiLoCo);
    double squares = 0.0;
    s.gradient.back() = 1.5e38F;
    ASSERT_EQ(s.step(squares), s.gradient.size());
    s.gradient.back() = 0.0F;  // the momentum alone now moves the parameter beyond the range
    ASSERT_EQ(s.step(squares), s.gradient.size());
    const std::uint64_t before = s.state.digest();
    EXPECT_EQ(s.step(squares), s.gradient.size() - 1);
    s.state.begin_change();
    EXPECT_EQ(s.state.digest(), before);
}

TEST(MemoryNeed, RefusalNamesTheBytesAndTheSettings) {
    constexpr std::size_t kBillion = 1'000'000'000;
    pcclTrainerConfig_t config{};
    set_defaults(config, pcclMethodDiLoCo);
    const Layout layout{{{0, kBillion - 1, {}}}, kBillion};
    EXPECT_TRUE(check_fit(config, layout, true, 12 * kBillion));
    const Status refused = check_fit(config, layout, true, 10 * kBillion);
    EXPECT_THAT(refused.what(), testing::AllOf(testing::HasSubstr("12000000000 bytes (12 GB, 12 per parameter), and 10 GB are"),
                                               testing::HasSubstr("`quantization`"), testing::HasSubstr("`state_file`")));
    config.quantization = {pcclInt8, pcclQuantBlockScale};
    EXPECT_EQ(filled_bytes(config, layout, true), 9 * kBillion);
    EXPECT_EQ(filled_bytes(config, layout, false), 9 * kBillion);
}

}  // namespace
}  // namespace pccl::train::stored
