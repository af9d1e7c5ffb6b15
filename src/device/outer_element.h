// The arithmetic of trainers on one element, for devices: the steps of the outer optimizers, and conversions between parameters
// and the outer state. train/simd/vector.cc is the host's version over whole buffers.
//
// Guarantee: the same bits as on the host. Each operation is rounded separately, so the compiler must not contract a
// multiplication and an addition. Pure.
#pragma once

#include <bit>
#include <cstddef>
#include <cstdint>

#include "kernel/element.h"
#include "op/element.h"

namespace pccl::device {

/// A sum of squares has one order on all processors. Element i of a run of kSquareRun elements is added to the run's lane
/// i mod kSquareLanes, in float32. The lanes of a run, and then the runs, are added in their order, in double precision.
constexpr std::size_t kSquareRun = 65536, kSquareLanes = 64;

/// One operation on `count` elements. The fields that an operation does not name are not used. Buffers are distinct or equal.
struct OuterCall {
    enum class Op : std::uint8_t {
        zero,        ///< state = 0
        load,        ///< state = parameters
        store,       ///< parameters = state, rounded to nearest, ties to even
        subtract,    ///< state = start - parameters, where `start` is first rounded to their type
        mix,         ///< parameters = rate parameters + (1 - rate) start
        overlay,     ///< momentum = by momentum + gradient; state = start - rate (gradient + by momentum)
        sgd,         ///< state -= rate gradient
        heavy_ball,  ///< momentum = by momentum + gradient; state -= rate momentum
        nesterov,    ///< momentum = by momentum + gradient; state -= rate (gradient + push momentum)
        multiply,    ///< state *= by
        divide,      ///< state /= by
        correct,     ///< parameters -= correction, which has their type
        squares      ///< state = the sums of squares, by lane, of the `summed` elements of `gradient`
    };
    Op op = Op::load;
    op::Type type = op::Type::f32;  ///< of `parameters`: f32, f16 or bf16
    void *parameters = nullptr;
    float *state = nullptr;
    float *momentum = nullptr;
    const float *start = nullptr;
    const float *gradient = nullptr;
    float rate = 0.0F, by = 0.0F, push = 0.0F;
    std::size_t count = 0;
    std::size_t summed = 0;
    const void *correction = nullptr;
};

PCCL_ELEMENT inline float widen_half(std::uint16_t h) {
    const std::uint32_t sign = (h & 0x8000U) << 16U;
    const std::uint32_t exponent = (h >> 10U) & 0x1FU;
    const std::uint32_t fraction = h & 0x3FFU;
    if (exponent == 0x1FU) return std::bit_cast<float>(sign | 0x7F800000U | (fraction << 13U));
    if (exponent != 0) return std::bit_cast<float>(sign | ((exponent + 112U) << 23U) | (fraction << 13U));
    const float small = static_cast<float>(fraction) * 0x1p-24F;  // exact
    return std::bit_cast<float>(sign | std::bit_cast<std::uint32_t>(small));
}

PCCL_ELEMENT inline std::uint16_t narrow_half(float value) {
    const auto bits = std::bit_cast<std::uint32_t>(value);
    const auto sign = static_cast<std::uint16_t>((bits >> 16U) & 0x8000U);
    const std::uint32_t magnitude = bits & 0x7FFFFFFFU;
    if (magnitude > 0x7F800000U) return static_cast<std::uint16_t>(sign | 0x7E00U);   // not a number
    if (magnitude >= 0x477FF000U) return static_cast<std::uint16_t>(sign | 0x7C00U);  // rounds to infinity
    if (magnitude < 0x38800000U) {  // below the smallest normal: the sum's last bits are the result, rounded by the processor
        const float shifted = std::bit_cast<float>(magnitude) + 0.5F;
        return static_cast<std::uint16_t>(sign | (std::bit_cast<std::uint32_t>(shifted) - 0x3F000000U));
    }
    const std::uint32_t odd = (magnitude >> 13U) & 1U;
    return static_cast<std::uint16_t>(sign | ((magnitude - 0x38000000U + 0xFFFU + odd) >> 13U));
}

PCCL_ELEMENT inline float widen_bfloat(std::uint16_t b) { return std::bit_cast<float>(static_cast<std::uint32_t>(b) << 16U); }

PCCL_ELEMENT inline std::uint16_t narrow_bfloat(float value) {
    const auto bits = std::bit_cast<std::uint32_t>(value);
    if ((bits & 0x7FFFFFFFU) > 0x7F800000U) return static_cast<std::uint16_t>((bits >> 16U) | 0x40U);
    return static_cast<std::uint16_t>((bits + 0x7FFFU + ((bits >> 16U) & 1U)) >> 16U);
}

/// Element `i` as float32. The elements are aligned to their type.
PCCL_ELEMENT inline float element_of(op::Type type, const void *elements, std::size_t i) {
    if (type == op::Type::f32) return static_cast<const float *>(elements)[i];
    const std::uint16_t word = static_cast<const std::uint16_t *>(elements)[i];
    return type == op::Type::f16 ? widen_half(word) : widen_bfloat(word);
}

PCCL_ELEMENT inline float parameter(const OuterCall &c, std::size_t i) { return element_of(c.type, c.parameters, i); }

PCCL_ELEMENT inline void set_parameter(const OuterCall &c, std::size_t i, float value) {
    if (c.type == op::Type::f32)
        static_cast<float *>(c.parameters)[i] = value;
    else
        static_cast<std::uint16_t *>(c.parameters)[i] = c.type == op::Type::f16 ? narrow_half(value) : narrow_bfloat(value);
}

/// `value`, rounded to the type of the parameters.
PCCL_ELEMENT inline float rounded(op::Type type, float value) {
    if (type == op::Type::f32) return value;
    return type == op::Type::f16 ? widen_half(narrow_half(value)) : widen_bfloat(narrow_bfloat(value));
}

PCCL_ELEMENT inline float lane_of_squares(const OuterCall &c, std::size_t lane) {
    const std::size_t first = lane / kSquareLanes * kSquareRun;
    float sum = 0.0F;
    for (std::size_t i = first + lane % kSquareLanes; i < first + kSquareRun && i < c.summed; i += kSquareLanes) {
        const float square = c.gradient[i] * c.gradient[i];
        sum = sum + square;
    }
    return sum;
}

PCCL_ELEMENT inline void outer_element(const OuterCall &c, std::size_t i) {
    switch (c.op) {
    case OuterCall::Op::zero: c.state[i] = 0.0F; return;
    case OuterCall::Op::load: c.state[i] = parameter(c, i); return;
    case OuterCall::Op::store: set_parameter(c, i, c.state[i]); return;
    case OuterCall::Op::subtract: c.state[i] = rounded(c.type, c.start[i]) - parameter(c, i); return;
    case OuterCall::Op::mix: {
        const float own = c.rate * parameter(c, i), others = (1.0F - c.rate) * c.start[i];
        return set_parameter(c, i, own + others);
    }
    case OuterCall::Op::overlay: {
        const float kept = c.by * c.momentum[i], next = kept + c.gradient[i], ahead = c.by * next;
        const float step = c.rate * (c.gradient[i] + ahead);
        c.momentum[i] = next;
        c.state[i] = c.start[i] - step;
        return;
    }
    case OuterCall::Op::sgd: {
        const float step = c.rate * c.gradient[i];
        c.state[i] = c.state[i] - step;
        return;
    }
    case OuterCall::Op::heavy_ball: {
        const float kept = c.by * c.momentum[i], next = kept + c.gradient[i], step = c.rate * next;
        c.momentum[i] = next;
        c.state[i] = c.state[i] - step;
        return;
    }
    case OuterCall::Op::nesterov: {
        const float kept = c.by * c.momentum[i], next = kept + c.gradient[i], ahead = c.push * next;
        const float step = c.rate * (c.gradient[i] + ahead);
        c.momentum[i] = next;
        c.state[i] = c.state[i] - step;
        return;
    }
    case OuterCall::Op::multiply: c.state[i] = c.state[i] * c.by; return;
    case OuterCall::Op::divide: c.state[i] = c.state[i] / c.by; return;
    case OuterCall::Op::correct: set_parameter(c, i, parameter(c, i) - element_of(c.type, c.correction, i)); return;
    case OuterCall::Op::squares: c.state[i] = lane_of_squares(c, i); return;
    }
}

}  // namespace pccl::device
