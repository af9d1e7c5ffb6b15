// The functions of device::Queue that compute, for both bodies. Each chooses the work for its types and gives it to
// launch(work, teams), which runs work(t) for every team t < teams.
//
// To add a kernel, write its work for teams, and call it here.
#pragma once

#include "device/arithmetic/combine.h"
#include "device/arithmetic/hash.h"
#include "device/arithmetic/quantized.h"
#include "device/arithmetic/quantized_queue.h"
#include "device/arithmetic/search.h"
#include "device/arithmetic/sparse.h"
#include "device/outer_element.h"
#include "kernel/quantize.h"
#include "kernel/reduce.h"

namespace pccl::device {

/// Calls use(T()) for the integer type with these values.
template <class Use> void with_integer(op::Type type, Use use) {
    switch (type) {
    case op::Type::u8: return use(std::uint8_t());
    case op::Type::i8: return use(std::int8_t());
    case op::Type::i16: return use(std::int16_t());
    case op::Type::u16: return use(std::uint16_t());
    case op::Type::u32: return use(std::uint32_t());
    case op::Type::i32: return use(std::int32_t());
    case op::Type::u64: return use(std::uint64_t());
    case op::Type::i64: return use(std::int64_t());
    default: return;
    }
}

template <class Launch> void launch_run(const Launch &launch, const auto &work) {
    launch(work, teams_for<std::remove_cvref_t<decltype(work)>::kRun>(work.count));
}

template <class Launch>
void combine(const Launch &launch, const kernel::Combine &how, void *out, const void *a, const void *b, std::size_t count) {
    const auto same = [&](auto element) { launch_run(launch, CombineSame<decltype(element)>{how.op, out, a, b, count}); };
    const op::Type wide = op::accumulator(how.type, how.op);
    if (!op::is_float(how.type)) return with_integer(how.type, same);
    if (how.type == op::Type::f64) return same(double());
    if (how.type == op::Type::f32) return same(float());
    if (wide == how.type) return launch_run(launch, CombineHalves{how.type, how.op, out, a, b, count});
    launch_run(launch, CombineFloats{how.op, static_cast<float *>(out), how.a_is_input ? how.type : wide, a,
                                     how.b_is_input ? how.type : wide, b, count});
}

/// Does nothing if the result is a copy of the input: returns false.
template <class Launch>
[[nodiscard]] bool finish(const Launch &launch, op::Type type, op::Op op, void *out, const void *in, std::size_t count,
                          std::uint32_t divisor) {
    const bool divides = op == op::Op::avg;
    if (!divides && op::accumulator(type, op) == type) return false;
    const std::uint32_t by = divides && divisor != 0 ? divisor : 1;
    if (type == op::Type::f64)
        launch_run(launch, FinishFloats<double>{type, Divisor<double>(by), out, in, count});
    else if (op::is_float(type))
        launch_run(launch, FinishFloats<float>{type, Divisor<float>(by), out, in, count});
    else
        with_integer(type, [&](auto element) { launch_run(launch, FinishIntegers<decltype(element)>{by, out, in, count}); });
    return true;
}

/// As finish(): returns false if the result is a copy.
template <class Launch>
[[nodiscard]] bool widen(const Launch &launch, op::Type type, op::Op op, void *out, const void *in, std::size_t count) {
    if (op::accumulator(type, op) == type) return false;
    launch_run(launch, Widen{type, static_cast<float *>(out), in, count});
    return true;
}

/// Calls use(codec) with the codec of this format for the compute type of `operand`.
template <class Use> void with_codec(op::Quantization how, op::Type operand, Use use) {
    const bool scaled = how.algorithm == op::Quant::block_scale;
    if (operand == op::Type::f64)
        scaled ? use(ScaleCodec<double>(how)) : use(RangeCodec<double>(how));
    else
        scaled ? use(ScaleCodec<float>(how)) : use(RangeCodec<float>(how));
}

template <class Codec> std::size_t tiles(std::size_t count) { return count / Codec::kTile + (count % Codec::kTile != 0); }

/// Unpacks to `to`, and combines with `own` unless it is null.
template <class Launch> void unpack(const Launch &launch, const QuantizedCall &call, op::Type to) {
    with_codec(call.how, call.operand, [&](auto codec) {
        using Codec = decltype(codec);
        launch(Unpack<Codec>{codec, static_cast<const std::uint8_t *>(call.packed), codec.tile_bytes(), call.count, to, call.out,
                             call.operand, call.op, call.own},
               tiles<Codec>(call.count));
    });
}

/// Packs as Repack describes. `received`: `packed` holds a partial result of other peers.
template <class Launch> void repack(const Launch &launch, const QuantizedCall &call, bool received) {
    with_codec(call.how, call.operand, [&](auto codec) {
        using Codec = decltype(codec);
        using C = typename Codec::Compute;
        const bool divides = call.divisor != 0 && call.op == op::Op::avg;
        launch(Repack<Codec>{.codec = codec,
                             .packed = static_cast<std::uint8_t *>(call.packed),
                             .tile_bytes = codec.tile_bytes(),
                             .count = call.count,
                             .operand = call.operand,
                             .own = call.own,
                             .op = call.op,
                             .received = received,
                             .sum = call.sum,
                             .divisor = Divisor<C>(divides ? call.divisor : 1),
                             .divides = divides,
                             .residual = call.feedback.residual,
                             .lost = call.feedback.lost,
                             .decay = static_cast<C>(call.feedback.decay),
                             .out = call.out},
               tiles<Codec>(call.count));
    });
}

template <class Launch>
void chunk_checksums(const Launch &launch, std::uint64_t *checksums, const void *data, std::size_t bytes) {
    launch(HashChunks{hash_keys(), static_cast<const std::uint8_t *>(data), bytes, reinterpret_cast<std::uint8_t *>(checksums)},
           (bytes + kHashChunkBytes - 1) / kHashChunkBytes);
}

/// `*index` must be `count` before.
template <class Launch>
void first_not_finite(const Launch &launch, unsigned long long *index, op::Type type, const void *data, std::size_t count) {
    const auto find = [&](auto exponent) { launch_run(launch, FindNotFinite<decltype(exponent)>{exponent, data, count, index}); };
    switch (type) {
    case op::Type::f16: return find(std::uint16_t{0x7C00});
    case op::Type::bf16: return find(std::uint16_t{0x7F80});
    case op::Type::f32: return find(std::uint32_t{0x7F800000});
    case op::Type::f64: return find(std::uint64_t{0x7FF0000000000000});
    default: return;  // integers are finite
    }
}

template <class Launch>
void select_largest(const Launch &launch, const Entries &out, const void *data, std::size_t count, std::size_t keep) {
    launch(SelectLargest{out.positions, out.values, data, count, static_cast<unsigned>(keep)},
           (count + op::kSparseChunk - 1) / op::kSparseChunk);
}

template <class Launch> void scatter(const Launch &launch, float *data, std::size_t count, const Entries &entries, bool clear) {
    if (clear) launch_run(launch, Scatter{data, nullptr, nullptr, count});
    launch_run(launch, Scatter{data, entries.positions, entries.values, entries.count});
}

/// outer_element() on every element.
struct Outer {
    static constexpr int kRun = 1;
    OuterCall call;
    std::size_t count;

    PCCL_ELEMENT void operator()(std::size_t team) const {
        each_run<kRun>(team, count, [&](std::size_t i, int) { outer_element(call, i); });
    }
};

template <class Launch> void outer(const Launch &launch, const OuterCall &call) { launch_run(launch, Outer{call, call.count}); }

}  // namespace pccl::device
