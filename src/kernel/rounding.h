// One step of a ring on a quantized piece of float32, chosen at run time. Pure.
#pragma once

#include "kernel/quantize.h"
#include "op/streams.h"

namespace pccl::kernel {

/// The most elements of a piece. Its operands stay in the cache, and a packed chunk can be divided at its multiples.
inline constexpr std::size_t kRoundedPiece = 4096;

/// `packed` holds the partial result of others, except at the start, and gets the new one. The owner divides by `members`.
inline void round_piece(op::Rounding step, Quantization how, Op op, void *packed, const void *own, std::size_t count,
                        std::uint32_t members, Feedback feedback) {
    if (step == op::Rounding::start) return quantize_input(how, Type::f32, packed, own, count, feedback);
    if (step == op::Rounding::hop) return requantize(how, Type::f32, op, packed, own, count, feedback);
    alignas(64) float result[kRoundedPiece];
    requantize_final(how, Type::f32, op, packed, own, result, count, members, feedback);
}

}  // namespace pccl::kernel
