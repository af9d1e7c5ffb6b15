// See cases.h.
#include "device/check/cases.h"

#include <algorithm>
#include <cmath>
#include <cstring>

#include "kernel/hash.h"
#include "op/sparse.h"

namespace pccl::device {
namespace {

using op::Op;
using op::Type;
using Random = std::mt19937_64;

// -------------------------------------------------------------------------------------------------------------------- inputs --

std::uint64_t bits_as(Type type, double value) {
    if (type == Type::f64) return std::bit_cast<std::uint64_t>(value);
    const auto single = static_cast<float>(value);
    return type == Type::f32   ? std::bit_cast<std::uint32_t>(single)
           : type == Type::f16 ? narrow_half(single)
                               : narrow_bfloat(single);
}

template <class Next> Bytes elements_of(Type type, std::size_t count, Next next_bits) {
    Bytes bytes(count * size_of(type));
    for (std::size_t i = 0; i < count; ++i) {
        const std::uint64_t bits = next_bits(i);
        std::memcpy(&bytes[i * size_of(type)], &bits, size_of(type));
    }
    return bytes;
}

/// Between -8 and 8.
double moderate(Random &random) { return std::ldexp(static_cast<double>(static_cast<std::int64_t>(random())), -60); }

Bytes moderate_elements(Type type, std::size_t count, Random &random) {
    return elements_of(type, count, [&](std::size_t) { return bits_as(type, moderate(random)); });
}

/// Any bits. Most floats are moderate, and some are zeros, infinities, NaN or the least subnormal number.
Bytes any_elements(Type type, std::size_t count, Random &random) {
    return elements_of(type, count, [&](std::size_t) {
        const std::uint64_t kind = random() % 16, bits = random();
        if (!is_float(type) || kind >= 13) return bits;
        if (kind < 10) return bits_as(type, moderate(random));
        const std::uint64_t sign = (bits & 1) << (bits_of(type) - 1), last = bits >> 1 & bits >> 2 & 1;
        return sign | (kind == 10 ? bits_as(type, HUGE_VAL) : 0) | last;
    });
}

/// Elements whose blocks differ: normal numbers of any size, constants, zeros, and a few blocks with infinities and NaN.
Bytes blocks(Type type, std::size_t count, Random &random) {
    std::normal_distribution<double> normal;
    const int most = type == Type::f64 ? 1023 : type == Type::f16 ? 15 : 127;
    double factor = 1, mean = 0;
    std::uint64_t kind = 0;
    return elements_of(type, count, [&](std::size_t i) {
        if (i % 32 == 0 && random() % 3 == 0) {
            kind = random() % 12;
            const int exponent = static_cast<int>(random() % static_cast<std::uint64_t>(2 * most + 30)) - most - 25;
            factor = kind < 6 ? 1 : std::ldexp(1, std::min(exponent, most));
            mean = kind % 3 == 0 ? 3 : 0;
        }
        if (kind == 3 && random() % 64 == 0) return bits_as(type, random() % 2 == 0 ? HUGE_VAL : std::nan(""));
        return bits_as(type, kind == 1 ? 0 : kind == 2 ? factor * 1.25 : (mean + normal(random)) * factor);
    });
}

std::string name_of_case(const std::string &kernel, const std::string &variant, std::size_t count) {
    return "the kernel " + kernel + " (" + variant + ", length " + std::to_string(count) + ")";
}

template <class T> T *as(std::byte *address) { return reinterpret_cast<T *>(address); }

// ----------------------------------------------------------------------------------------------------------------- quantized --

class QuantizedCases {
public:
    QuantizedCases(Trial &trial, op::Quantization how, Type operand, std::size_t count)
        : trial_(trial), how_(how), operand_(operand), count_(count), op_(static_cast<Op>(trial.random()() % 5)),
          own_(blocks(operand, count, trial.random())), wide_(blocks(kernel::compute_type(operand), count, trial.random())),
          residual_(blocks(kernel::compute_type(operand), count, trial.random())),
          packed_(kernel::packed_bytes(how, operand, count)) {
        kernel::quantize(how, operand, packed_.data(), wide_.data(), count);
        if (trial.random()() % 4 == 0) packed_ = any_elements(Type::u8, packed_.size(), trial.random());
    }

    /// The buffers of one case. `out` has room for the compute type.
    struct Buffers {
        void *packed, *own, *sum, *out;
        kernel::Feedback feedback;
    };
    Op op() const { return op_; }

    void add(const char *kernel, bool feeds_back, const std::function<void(Kernels &, const Buffers &)> &call) {
        const std::size_t packed = trial_.input(packed_), own = trial_.input(own_), sum = trial_.input(wide_);
        const std::size_t out = trial_.output(wide_.size());
        const std::size_t residual = feeds_back ? trial_.input(residual_) : 0,
                          lost = feeds_back ? trial_.output(wide_.size()) : 0;
        const std::string format = std::string(name_of(how_.algorithm)) + " " + name_of(how_.type) + " of " + name_of(operand_) +
                                   ", " + name_of(op_) + (feeds_back ? ", error feedback" : "");
        trial_.add(name_of_case(kernel, format, count_), [=](Kernels &kernels, std::byte *at) {
            constexpr double kDecay = 0.9;  // a product that must be rounded as on the host
            const auto feedback = feeds_back ? kernel::Feedback{at + residual, at + lost, kDecay} : kernel::Feedback{};
            call(kernels, {at + packed, at + own, at + sum, at + out, feedback});
        });
    }

private:
    Trial &trial_;
    const op::Quantization how_;
    const Type operand_;
    const std::size_t count_;
    const Op op_;
    const Bytes own_, wide_, residual_;
    Bytes packed_;
};

}  // namespace

void add_quantized_cases(Trial &trial, op::Quantization how, Type operand, std::size_t count) {
    QuantizedCases cases(trial, how, operand, count);
    const Op op = cases.op();
    const auto divisor = static_cast<std::uint32_t>(1 + trial.random()() % 6);
    using Buffers = const QuantizedCases::Buffers &;
    cases.add("dequantize", false, [=](Kernels &k, Buffers b) { k.dequantize(how, operand, b.out, b.packed, count); });
    cases.add("dequantize_output", false,
              [=](Kernels &k, Buffers b) { k.dequantize_output(how, operand, b.out, b.packed, count); });
    cases.add("dequantize_combine", false,
              [=](Kernels &k, Buffers b) { k.dequantize_combine(how, operand, op, b.out, b.packed, b.own, count); });
    for (const bool feeds_back : {false, true}) {
        cases.add("quantize_input", feeds_back,
                  [=](Kernels &k, Buffers b) { k.quantize_input(how, operand, b.packed, b.own, count, b.feedback); });
        cases.add("requantize", feeds_back,
                  [=](Kernels &k, Buffers b) { k.requantize(how, operand, op, b.packed, b.own, count, b.feedback); });
        cases.add("requantize_final", feeds_back, [=](Kernels &k, Buffers b) {
            k.requantize_final(how, operand, op, b.packed, b.own, b.out, count, divisor, b.feedback);
        });
        cases.add("finish_one_hop", feeds_back, [=](Kernels &k, Buffers b) {
            k.finish_one_hop(how, operand, op, b.packed, b.sum, b.own, b.out, count, divisor, b.feedback);
        });
    }
}

std::vector<op::Quantization> quantized_formats() {
    std::vector<op::Quantization> all;
    for (const op::Quant algorithm : {op::Quant::min_max, op::Quant::zero_point_scale})
        for (const Type type : {Type::u8, Type::i8, Type::u16, Type::i16, Type::u4, Type::u2})
            all.push_back({algorithm, type});
    for (const Type type : {Type::i8, Type::i4, Type::u4, Type::u2})
        for (const op::Scale scale : {op::Scale::floating, op::Scale::power_of_two})
            for (std::size_t block = op::kMinScaleBlock; block <= op::kMaxScaleBlock; block *= 2)
                all.push_back({op::Quant::block_scale, type, static_cast<std::uint16_t>(block), scale});
    return all;
}

// ------------------------------------------------------------------------------------------------------------ plain elements --

std::vector<Type> number_types() {
    std::vector<Type> all(op::kNumberTypes);
    for (std::size_t i = 0; i < all.size(); ++i)
        all[i] = static_cast<Type>(i);
    return all;
}

void add_element_cases(Trial &trial, Type type, std::size_t count) {
    constexpr std::uint32_t kDivisors[] = {1, 2, 3, 5, 7, 8, 100, 255, 256, 1000, 65535, 65536, 70001, 4294967295U};
    Random &random = trial.random();
    for (int number = 0; number < op::kOps; ++number) {
        const auto op = static_cast<Op>(number);
        if (!combines(type, op)) continue;
        const Type wide = accumulator(type, op);
        const std::string variant = std::string(name_of(type)) + ", " + name_of(op);
        const auto input = [&](Type of) { return trial.input(any_elements(of, count, random)); };
        const auto output = [&](Type of) { return trial.output(count * size_of(of)); };

        const kernel::Combine how{type, op, random() % 2 == 0, random() % 2 == 0};
        const std::size_t a = input(how.a_is_input ? type : wide), b = input(how.b_is_input ? type : wide);
        const bool in_place = random() % 3 == 0 && (!how.a_is_input || type == wide);
        trial.add(name_of_case("combine", variant, count), [=, out = in_place ? a : output(wide)](Kernels &k, std::byte *at) {
            k.combine(how, at + out, at + a, at + b, count);
        });

        const std::uint32_t divisor = kDivisors[random() % std::size(kDivisors)];
        const std::size_t sums = input(wide), finished = output(type);
        trial.add(name_of_case("finish", variant, count),
                  [=](Kernels &k, std::byte *at) { k.finish(type, op, at + finished, at + sums, count, divisor); });

        const std::size_t narrow = input(type), widened = output(wide);
        trial.add(name_of_case("widen", variant, count),
                  [=](Kernels &k, std::byte *at) { k.widen(type, op, at + widened, at + narrow, count); });
    }
}

void add_checksum_case(Trial &trial, std::size_t bytes) {
    const std::size_t data = trial.input(any_elements(Type::u8, bytes, trial.random()));
    const std::size_t sums = trial.output(8 * ((bytes + kernel::kHashChunkBytes - 1) / kernel::kHashChunkBytes), 8);
    trial.add(name_of_case("chunk_checksums", "bytes", bytes),
              [=](Kernels &k, std::byte *at) { k.chunk_checksums(as<std::uint64_t>(at + sums), at + data, bytes); });
}

/// No element is spoiled, then the last one, then one more.
void add_search_cases(Trial &trial, Type type, std::size_t count) {
    Bytes elements(count * size_of(type), std::byte{1});
    for (const std::size_t spoiled : {count, count - 1, static_cast<std::size_t>(trial.random()() % (count + 1))}) {
        if (spoiled < count) std::memset(&elements[spoiled * size_of(type)], 0xFF, size_of(type));
        const std::size_t data = trial.input(elements), index = trial.output(8, 8);
        trial.add(name_of_case("first_not_finite", name_of(type), count),
                  [=](Kernels &k, std::byte *at) { k.first_not_finite(as<std::uint64_t>(at + index), type, at + data, count); });
    }
}

void add_sparse_cases(Trial &trial, std::size_t count, std::size_t keep) {
    const std::size_t chunks = (count + op::kSparseChunk - 1) / op::kSparseChunk;
    const std::string variant = std::to_string(keep) + " of each chunk";
    const std::size_t data = trial.input(any_elements(Type::f32, count, trial.random()), 4);
    const std::size_t positions = trial.output(8 * chunks * keep, 8), values = trial.output(4 * chunks * keep, 4);
    trial.add(name_of_case("select_largest", variant, count), [=](Kernels &k, std::byte *at) {
        k.select_largest({as<std::uint64_t>(at + positions), as<float>(at + values), chunks * keep}, as<float>(at + data), count,
                         keep);
    });
    for (const bool clear : {false, true}) {
        const std::size_t entries = count / 3, target = trial.output(4 * count, 4);
        const std::size_t where = trial.input(elements_of(Type::u64, entries, [](std::size_t i) { return 3 * i + i % 3; }), 8);
        const std::size_t what = trial.input(any_elements(Type::f32, entries, trial.random()), 4);
        trial.add(name_of_case("scatter", "f32", count), [=](Kernels &k, std::byte *at) {
            k.scatter(as<float>(at + target), count, {as<std::uint64_t>(at + where), as<float>(at + what), entries}, clear);
        });
    }
}

/// The inputs are finite: processors differ in the bits of the NaN that an operation of a trainer returns.
void add_outer_cases(Trial &trial, Type type, std::size_t count) {
    const Bytes values = moderate_elements(type, count, trial.random());
    const Bytes changes = moderate_elements(type, count, trial.random());
    Bytes floats[4];
    for (Bytes &each : floats)
        each = moderate_elements(Type::f32, count, trial.random());
    for (int number = 0; number <= static_cast<int>(OuterCall::Op::squares); ++number) {
        const auto op = static_cast<OuterCall::Op>(number);
        const std::size_t lanes = (count + kSquareRun - 1) / kSquareRun * kSquareLanes;
        const bool sums = op == OuterCall::Op::squares;
        const std::size_t parameters = trial.input(values, size_of(type));
        const std::size_t state = sums ? trial.output(4 * lanes, 4) : trial.input(floats[0], 4);
        const std::size_t momentum = trial.input(floats[1], 4), start = trial.input(floats[2], 4);
        const std::size_t gradient = trial.input(floats[3], 4), correction = trial.input(changes, size_of(type));
        const std::string variant = "operation " + std::to_string(number) + " on " + name_of(type);
        trial.add(name_of_case("outer", variant, count), [=](Kernels &k, std::byte *at) {
            k.outer({op, type, at + parameters, as<float>(at + state), as<float>(at + momentum), as<float>(at + start),
                     as<float>(at + gradient), 0.7F, 0.9F, 0.8F, sums ? lanes : count, count, at + correction});
        });
    }
    if (type != Type::f32) return;
    const std::size_t own = trial.input(floats[0], 4), start = trial.input(floats[1], 4);
    trial.add(name_of_case("outer", "an overlay in place", count), [=](Kernels &k, std::byte *at) {
        float *const x = as<float>(at + own);
        k.outer({OuterCall::Op::overlay, type, nullptr, x, x, as<float>(at + start), x, 0.7F, 0.0F, 0.0F, count});
    });
}

}  // namespace pccl::device
