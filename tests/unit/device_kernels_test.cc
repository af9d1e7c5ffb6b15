// The kernels of devices, compared bit for bit with the host's: the cases of a GPU's first check, with every type, operator and
// format, and lengths of 0 to 4097. PCCL_CUDA_LIBRARY=libpccl_cuda.so runs them on a GPU, and PCCL_TEST_GPU selects it.
#include <cstdlib>
#include <cstring>
#include <numeric>

#include <gtest/gtest.h>

#include "device/check/cases.h"
#include "device/check/first_use.h"
#include "kernel/hash.h"

namespace pccl::device {
namespace {

using op::Type;
constexpr Type kFloatTypes[] = {Type::f16, Type::bf16, Type::f32, Type::f64};

int tested_device() {
    const char *const number = std::getenv("PCCL_TEST_GPU");
    return number ? std::stoi(number) : 0;
}

Driver &tested_driver() {
    setenv("PCCL_CUDA_LIBRARY", PCCL_SIMULATED_DEVICE, 0);
    std::string why;
    if (!driver(&why)) throw std::runtime_error(why);
    return *driver();
}

std::unique_ptr<Queue> bare_queue() { return std::move(tested_driver().make_queue(tested_device()).value()); }

Trial trial_of() {
    const std::size_t bytes = std::size_t{8} << 20;
    Trial::Arena arena{tested_driver().allocate(tested_device(), bytes).value(), tested_driver().allocate_pinned(bytes).value(),
                       bytes};
    return {bare_queue(), std::move(arena), std::chrono::minutes(5)};
}

std::vector<std::size_t> up_to(std::size_t most, std::initializer_list<std::size_t> more) {
    std::vector<std::size_t> all(most + 1);
    std::iota(all.begin(), all.end(), 0);
    all.insert(all.end(), more);
    return all;
}

std::vector<std::size_t> lengths() { return up_to(70, {127, 128, 129, 255, 256, 257, 511, 512, 513, 1000, 4095, 4096, 4097}); }

TEST(DeviceElements, CombineFinishAndWidenAsTheHostDoes) {
    Trial trial = trial_of();
    for (const Type type : number_types())
        for (const std::size_t count : lengths())
            add_element_cases(trial, type, count);
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceElements, ConvertEveryHalf) {
    constexpr std::size_t kCount = 65536;
    std::vector<std::uint16_t> halves(kCount);
    std::iota(halves.begin(), halves.end(), 0);
    Bytes all(2 * kCount);
    std::memcpy(all.data(), halves.data(), all.size());
    Trial trial = trial_of();
    for (const Type type : {Type::f16, Type::bf16}) {
        const std::size_t in = trial.input(all), wide = trial.output(4 * kCount), out = trial.output(2 * kCount);
        trial.add(name_of(type), [=](Kernels &kernels, std::byte *at) {
            kernels.widen(type, op::Op::sum, at + wide, at + in, kCount);
            kernels.finish(type, op::Op::sum, at + out, at + wide, kCount, 1);
        });
    }
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceElements, HashAsTheHostDoes) {
    constexpr std::size_t kChunk = kernel::kHashChunkBytes;
    Trial trial = trial_of();
    for (const std::size_t bytes : up_to(260, {511, 1023, 1024, 1025, 1088, 2048, 4095, 4096, 4097, 5000, 10001, kChunk - 1,
                                               kChunk, kChunk + 1, kChunk + 240, kChunk + 241, 3 * kChunk + 12345}))
        add_checksum_case(trial, bytes);
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceElements, FindTheFirstElementThatIsNotFinite) {
    Trial trial = trial_of();
    for (const Type type : number_types())
        for (const std::size_t count : lengths())
            add_search_cases(trial, type, count);
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceElements, SelectAndScatterTheLargestAsTheHostDoes) {
    Trial trial = trial_of();
    for (const std::size_t count : {7, 4096, 4099, 3 * 4096})
        for (const std::size_t keep : {1, 64, 1000})
            add_sparse_cases(trial, count, keep);
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceElements, StepAsTheHostDoes) {
    Trial trial = trial_of();
    for (const Type type : {Type::f16, Type::bf16, Type::f32})
        for (const std::size_t count : {0, 1, 33, 4097, 70001})
            add_outer_cases(trial, type, count);
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceQuantized, EveryFormatAsOnTheHost) {
    Trial trial = trial_of();
    for (const op::Quantization how : quantized_formats())
        for (const Type operand : kFloatTypes)
            for (const std::size_t count : {0, 1, 2, 3, 5, 31, 32, 33, 100, 127, 255, 256, 257, 511, 512, 513, 1030, 4097})
                add_quantized_cases(trial, how, operand, count);
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceQuantized, EverySizeAsOnTheHost) {
    std::vector<float> values(4097);
    Trial trial = trial_of();
    for (float &value : values)
        value = std::normal_distribution<float>()(trial.random());
    const auto *const first = reinterpret_cast<const std::byte *>(values.data());
    for (const op::Quantization how : {op::Quantization{op::Quant::min_max, Type::u8}, {op::Quant::block_scale, Type::u4, 32}}) {
        for (std::size_t count = 0; count <= values.size(); ++count) {
            const std::size_t in = trial.input({first, first + 4 * count}), out = trial.output(4 * count);
            const std::size_t packed = trial.output(kernel::packed_bytes(how, Type::f32, count));
            trial.add("length " + std::to_string(count), [=](Kernels &kernels, std::byte *at) {
                kernels.quantize_input(how, Type::f32, at + packed, at + in, count, {});
                kernels.dequantize_output(how, Type::f32, at + out, at + packed, count);
            });
        }
    }
    EXPECT_EQ(trial.finish().what(), "");
}

TEST(DeviceCheck, PassesOnARightDevice) {
    tested_driver();
    EXPECT_EQ(check_everything(tested_device()).what(), "");
}

TEST(DeviceCheck, NamesTheCaseThatWritesBeyondItsBuffer) {
    Trial trial = trial_of();
    add_checksum_case(trial, 100);
    const std::size_t out = trial.output(40, 4);
    trial.add("one too many", [=](Kernels &kernels, std::byte *at) {
        const std::size_t count = place_of(at).host() ? 10 : 11;
        kernels.outer({.op = OuterCall::Op::zero, .state = reinterpret_cast<float *>(at + out), .count = count});
    });
    add_checksum_case(trial, 100);
    EXPECT_EQ(trial.finish().what(), "one too many differs from the host's result");
}

}  // namespace
}  // namespace pccl::device
