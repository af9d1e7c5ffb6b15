// The kernels of devices on plain elements, compared bit for bit with the host's kernels: every type and operator, sizes 0 to
// 4097, unaligned starts, zeros, infinities, NaN and subnormals. PCCL_CUDA_LIBRARY=libpccl_cuda.so runs them on a GPU.
#include <functional>

#include "kernel/finite.h"
#include "kernel/hash.h"
#include "kernel/largest.h"
#include "kernel/reduce.h"
#include "unit/device_arena.h"
#include "unit/kernel_reference.h"

namespace pccl::device {
namespace {

using kernel::reference::elements;
using op::Op;
using op::Type;

constexpr Type kAllTypes[] = {Type::u8,  Type::i8,  Type::i16, Type::u16,  Type::u32, Type::i32,
                              Type::u64, Type::i64, Type::f16, Type::bf16, Type::f32, Type::f64};
constexpr Op kAllOps[] = {Op::sum, Op::avg, Op::prod, Op::max, Op::min, Op::bit_and, Op::bit_or, Op::bit_xor};

std::vector<std::size_t> counts() {
    std::vector<std::size_t> all;
    for (std::size_t n = 0; n <= 70; ++n)
        all.push_back(n);
    all.insert(all.end(), {127, 128, 129, 255, 256, 257, 511, 512, 513, 1000, 4095, 4096, 4097});
    return all;
}

std::string describe(const char *what, Type type, Op op, std::size_t count) {
    return std::string(what) + " " + name_of(type) + " " + name_of(op) + " count " + std::to_string(count);
}

/// A check after the arena has come back.
using Check = std::function<void()>;

void run(Arena &arena, const std::vector<std::function<void()>> &calls, const std::vector<Check> &checks) {
    arena.upload();
    for (const auto &call : calls)
        call();
    arena.download();
    for (const Check &check : checks) {
        check();
        if (testing::Test::HasFatalFailure()) return;
    }
}

TEST(DeviceElements, CombineAsTheHostDoes) {
    Arena arena(std::size_t{8} << 20);
    std::mt19937_64 random(4711);
    for (const Type type : kAllTypes) {
        for (const Op op : kAllOps) {
            if (!combines(type, op)) continue;
            const Type wide = accumulator(type, op);
            std::vector<std::function<void()>> calls;
            std::vector<Check> checks;
            for (const std::size_t count : counts()) {
                const kernel::Combine how{type, op, random() % 2 == 0, random() % 2 == 0};
                const Type a_type = how.a_is_input ? type : wide, b_type = how.b_is_input ? type : wide;
                const Bytes a = elements(a_type, count, random), b = elements(b_type, count, random);
                Bytes expected(count * size_of(wide));
                kernel::combine(how, expected.data(), a.data(), b.data(), count);
                // Every third result replaces an operand.
                const std::size_t a_at = arena.add(a, random() % 17), b_at = arena.add(b, random() % 17);
                const bool in_place = random() % 3 == 0 && a_type == wide;
                const std::size_t out = in_place ? a_at : arena.add(Bytes(expected.size()), random() % 17);
                calls.emplace_back(
                    [=, &arena] { arena.queue().combine(how, arena.at(out), arena.at(a_at), arena.at(b_at), count); });
                checks.emplace_back([=, &arena] { arena.expect(out, expected, describe("combine", type, op, count)); });
            }
            run(arena, calls, checks);
            if (HasFatalFailure()) return;
        }
    }
}

TEST(DeviceElements, FinishAndWidenAsTheHostDoes) {
    Arena arena(std::size_t{8} << 20);
    std::mt19937_64 random(4712);
    constexpr std::uint32_t kDivisors[] = {1, 2, 3, 5, 7, 8, 100, 255, 256, 1000, 65535, 65536, 70001, 4294967295U};
    for (const Type type : kAllTypes) {
        for (const Op op : kAllOps) {
            if (!combines(type, op)) continue;
            const Type wide = accumulator(type, op);
            std::vector<std::function<void()>> calls;
            std::vector<Check> checks;
            for (const std::size_t count : counts()) {
                const std::uint32_t divisor = kDivisors[random() % std::size(kDivisors)];
                const Bytes sums = elements(wide, count, random), inputs = elements(type, count, random);
                Bytes finished(count * size_of(type)), widened(count * size_of(wide));
                kernel::finish(type, op, finished.data(), sums.data(), count, divisor);
                kernel::widen(type, op, widened.data(), inputs.data(), count);
                const std::size_t sums_at = arena.add(sums, random() % 17), inputs_at = arena.add(inputs, random() % 17);
                const std::size_t finished_at = arena.add(Bytes(finished.size()), random() % 17);
                const std::size_t widened_at = arena.add(Bytes(widened.size()), random() % 17);
                calls.emplace_back([=, &arena] {
                    arena.queue().finish(type, op, arena.at(finished_at), arena.at(sums_at), count, divisor);
                    arena.queue().widen(type, op, arena.at(widened_at), arena.at(inputs_at), count);
                });
                checks.emplace_back([=, &arena] {
                    arena.expect(finished_at, finished, describe("finish", type, op, count) + " by " + std::to_string(divisor));
                    arena.expect(widened_at, widened, describe("widen", type, op, count));
                });
            }
            run(arena, calls, checks);
            if (HasFatalFailure()) return;
        }
    }
}

/// Every float16 and bfloat16 survives widening and narrowing as on the host.
TEST(DeviceElements, ConvertEveryHalf) {
    Arena arena(std::size_t{2} << 20);
    for (const Type type : {Type::f16, Type::bf16}) {
        constexpr std::size_t kCount = 65536;
        Bytes all(kCount * 2), wide(kCount * 4), back(kCount * 2);
        for (std::size_t i = 0; i < kCount; ++i)
            kernel::reference::write(all.data() + 2 * i, static_cast<std::uint16_t>(i));
        kernel::widen(type, Op::sum, wide.data(), all.data(), kCount);
        kernel::finish(type, Op::sum, back.data(), wide.data(), kCount, 1);
        const std::size_t in = arena.add(all, 0), middle = arena.add(Bytes(wide.size()), 0),
                          out = arena.add(Bytes(back.size()), 0);
        run(arena, {[&] {
                arena.queue().widen(type, Op::sum, arena.at(middle), arena.at(in), kCount);
                arena.queue().finish(type, Op::sum, arena.at(out), arena.at(middle), kCount, 1);
            }},
            {[&] {
                arena.expect(middle, wide, "widened");
                arena.expect(out, back, "narrowed");
            }});
    }
}

TEST(DeviceElements, HashAsTheHostDoes) {
    std::mt19937_64 random(4713);
    std::vector<std::size_t> sizes;
    for (std::size_t n = 0; n <= 260; ++n)
        sizes.push_back(n);
    constexpr std::size_t kChunk = kernel::kHashChunkBytes;
    sizes.insert(sizes.end(), {511, 1023, 1024, 1025, 1088, 2048, 4095, 4096, 4097, 5000, 10001, kChunk - 1, kChunk, kChunk + 1,
                               kChunk + 240, kChunk + 241, 3 * kChunk + 12345});
    Arena arena(std::size_t{10} << 20);
    std::vector<std::function<void()>> calls;
    std::vector<Check> checks;
    for (const std::size_t size : sizes) {
        const Bytes data = elements(Type::u8, size, random);
        const auto sums = kernel::chunk_checksums(data.data(), size);
        Bytes expected(sums.size() * 8);
        if (!sums.empty()) std::memcpy(expected.data(), sums.data(), expected.size());
        const std::size_t in = arena.add(data, random() % 17), out = arena.add(Bytes(expected.size()), 0);
        calls.emplace_back(
            [=, &arena] { arena.queue().chunk_checksums(static_cast<std::uint64_t *>(arena.at(out)), arena.at(in), size); });
        checks.emplace_back([=, &arena] { arena.expect(out, expected, "hash of " + std::to_string(size) + " bytes"); });
    }
    run(arena, calls, checks);
}

TEST(DeviceElements, FindTheFirstElementThatIsNotFinite) {
    Arena arena(std::size_t{4} << 20);
    std::mt19937_64 random(4714);
    std::vector<std::function<void()>> calls;
    std::vector<Check> checks;
    for (const Type type : kAllTypes) {
        for (const std::size_t count : counts()) {
            Bytes data(count * size_of(type), 1);
            for (int spoiled = 0; spoiled < 3 && count != 0; ++spoiled)  // some have none, because of integers and of i == count
                if (const std::size_t i = random() % (2 * count); i < count)
                    std::memset(data.data() + i * size_of(type), 0xFF, size_of(type));
            const std::uint64_t found = kernel::first_not_finite(type, data.data(), count);
            Bytes expected(8);
            std::memcpy(expected.data(), &found, 8);
            const std::size_t in = arena.add(data, random() % 17), out = arena.add(Bytes(8), 0);
            calls.emplace_back([=, &arena] {
                arena.queue().first_not_finite(static_cast<std::uint64_t *>(arena.at(out)), type, arena.at(in), count);
            });
            checks.emplace_back([=, &arena] { arena.expect(out, expected, describe("search", type, Op::sum, count)); });
        }
    }
    run(arena, calls, checks);
}

TEST(DeviceElements, SelectAndScatterTheLargestAsTheHostDoes) {
    Arena arena(std::size_t{1} << 20);
    std::mt19937_64 random(4715);
    for (const std::size_t count : {4096, 3 * 4096}) {
        for (const std::size_t keep : {1, 64, 1000}) {
            const Bytes data = elements(Type::f32, count, random);
            Bytes expected(data.size());
            for (std::size_t first = 0; first < data.size(); first += 4 * op::kSparseChunk) {
                std::vector<std::uint16_t> chosen(op::kSparseChunk);
                const auto *const chunk = reinterpret_cast<const float *>(&data[first]);
                chosen.resize(kernel::Largest().select(chunk, op::kSparseChunk, keep, chosen.data()));
                for (const std::size_t i : chosen)
                    std::memcpy(&expected[first + 4 * i], chunk + i, 4);
            }
            const std::size_t entries = count / op::kSparseChunk * keep, in = arena.add(data, 4);
            const Entries largest{static_cast<std::uint64_t *>(arena.at(arena.add(Bytes(8 * entries), 0))),
                                  static_cast<float *>(arena.at(arena.add(Bytes(4 * entries), 0))), entries};
            arena.upload();
            arena.queue().select_largest(largest, static_cast<float *>(arena.at(in)), count, keep);
            arena.queue().scatter(static_cast<float *>(arena.at(in)), count, largest, true);
            arena.download();
            arena.expect(in, expected, std::to_string(keep) + " of each chunk");
        }
    }
}

}  // namespace
}  // namespace pccl::device
