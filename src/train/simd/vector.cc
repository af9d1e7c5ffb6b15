// See train/simd/vector.h.
#include "train/simd/vector.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cstdint>
#include <cstring>

#undef HWY_TARGET_INCLUDE
#define HWY_TARGET_INCLUDE "train/simd/vector.cc"
#include <hwy/foreach_target.h>
#include <hwy/highway.h>

#include "base/float_mode.h"
#include "device/outer_element.h"

HWY_BEFORE_NAMESPACE();
namespace pccl::train::HWY_NAMESPACE {

namespace hn = hwy::HWY_NAMESPACE;

/// body(tag, i) for every i in steps of the tag's lanes: whole vectors first, then one element at a time.
template <class Body> HWY_INLINE void each(std::size_t count, Body body) {
    const hn::ScalableTag<float> whole;
    const hn::CappedTag<float, 1> single;
    const std::size_t lanes = hn::Lanes(whole);
    std::size_t i = 0;
    for (; i + lanes <= count; i += lanes)
        body(whole, i);
    for (; i < count; ++i)
        body(single, i);
}

void subtract_here(const float *a, const float *b, float *out, std::size_t count) {
    each(count,
         [=](auto d, std::size_t i) HWY_ATTR { hn::StoreU(hn::Sub(hn::LoadU(d, a + i), hn::LoadU(d, b + i)), d, out + i); });
}

void multiply_here(float *x, float by, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR { hn::StoreU(hn::Mul(hn::LoadU(d, x + i), hn::Set(d, by)), d, x + i); });
}

void divide_here(float *x, float by, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR { hn::StoreU(hn::Div(hn::LoadU(d, x + i), hn::Set(d, by)), d, x + i); });
}

void sgd_here(float *p, const float *g, float rate, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR {
        hn::StoreU(hn::Sub(hn::LoadU(d, p + i), hn::Mul(hn::Set(d, rate), hn::LoadU(d, g + i))), d, p + i);
    });
}

void heavy_ball_here(float *p, float *v, const float *g, float rate, float momentum, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR {
        const auto next = hn::Add(hn::Mul(hn::Set(d, momentum), hn::LoadU(d, v + i)), hn::LoadU(d, g + i));
        hn::StoreU(next, d, v + i);
        hn::StoreU(hn::Sub(hn::LoadU(d, p + i), hn::Mul(hn::Set(d, rate), next)), d, p + i);
    });
}

void nesterov_here(float *p, float *v, const float *g, float rate, float momentum, float push, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR {
        const auto u = hn::Set(d, momentum);
        const auto gradient = hn::LoadU(d, g + i);
        const auto next = hn::Add(hn::Mul(u, hn::LoadU(d, v + i)), gradient);
        hn::StoreU(next, d, v + i);
        const auto step = hn::Mul(hn::Set(d, rate), hn::Add(gradient, hn::Mul(hn::Set(d, push), next)));
        hn::StoreU(hn::Sub(hn::LoadU(d, p + i), step), d, p + i);
    });
}

/// `moved` receives the change of each p.
void clipped_heavy_ball_here(float *p, float *v, const float *g, float *moved, float rate, float momentum, float divisor,
                             float bound, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR {
        auto next =
            hn::Add(hn::Mul(hn::Set(d, momentum), hn::LoadU(d, v + i)), hn::Div(hn::LoadU(d, g + i), hn::Set(d, divisor)));
        // Min and Max are not used, because their result for a NaN differs between processors.
        const auto limit = hn::Set(d, bound);
        next = hn::IfThenElse(hn::Gt(next, limit), limit, next);
        next = hn::IfThenElse(hn::Lt(next, hn::Neg(limit)), hn::Neg(limit), next);
        hn::StoreU(next, d, v + i);
        const auto before = hn::LoadU(d, p + i);
        const auto after = hn::Sub(before, hn::Mul(hn::Set(d, rate), next));
        hn::StoreU(after, d, p + i);
        hn::StoreU(hn::Sub(after, before), d, moved + i);
    });
}

void mix_here(float *x, const float *p, float own, std::size_t count) {
    const float others = 1.0F - own;
    each(count, [=](auto d, std::size_t i) HWY_ATTR {
        hn::StoreU(hn::Add(hn::Mul(hn::Set(d, own), hn::LoadU(d, x + i)), hn::Mul(hn::Set(d, others), hn::LoadU(d, p + i))), d,
                   x + i);
    });
}

void overlay_here(float *x, float *q, const float *p, const float *delta, float rate, float momentum, std::size_t count) {
    each(count, [=](auto d, std::size_t i) HWY_ATTR {
        const auto u = hn::Set(d, momentum);
        const auto fresh = hn::LoadU(d, delta + i);
        const auto next = hn::Add(hn::Mul(u, hn::LoadU(d, q + i)), fresh);
        hn::StoreU(next, d, q + i);
        const auto step = hn::Mul(hn::Set(d, rate), hn::Add(fresh, hn::Mul(u, next)));
        hn::StoreU(hn::Sub(hn::LoadU(d, p + i), step), d, x + i);
    });
}

void add_squares_here(float *lanes, const float *x, std::size_t count) {
    for (std::size_t first = 0; first < count; first += device::kSquareLanes) {
        each(std::min(device::kSquareLanes, count - first), [=](auto d, std::size_t i) HWY_ATTR {
            const auto value = hn::LoadU(d, x + first + i);
            hn::StoreU(hn::Add(hn::LoadU(d, lanes + i), hn::Mul(value, value)), d, lanes + i);
        });
    }
}

/// The first of `count` elements whose exponent bits are at least `least`; `count` if there is none. It compares integers, so
/// floating-point modes have no effect and nothing traps.
std::size_t first_of_exponent_here(const float *x, std::int32_t least, std::size_t count) {
    constexpr std::int32_t kExponent = 0x7F800000;
    const hn::ScalableTag<std::int32_t> words;
    const auto exponent = hn::Set(words, kExponent), below = hn::Set(words, least - 1);
    const std::size_t lanes = hn::Lanes(words), step = 4 * lanes;
    const auto load = [&](std::size_t i)
                          HWY_ATTR { return hn::And(hn::BitCast(words, hn::LoadU(hn::ScalableTag<float>(), x + i)), exponent); };
    std::size_t i = 0;
    for (; i + step <= count; i += step) {
        const auto most = hn::Max(hn::Max(load(i), load(i + lanes)), hn::Max(load(i + 2 * lanes), load(i + 3 * lanes)));
        if (!hn::AllFalse(words, hn::Gt(most, below))) break;
    }
    for (; i < count; ++i) {
        std::int32_t word = 0;
        std::memcpy(&word, x + i, sizeof word);
        if ((word & kExponent) >= least) return i;
    }
    return count;
}

/// The compiler vectorizes these loops for each instruction set.
template <float (*Widen)(std::uint16_t)> HWY_INLINE void widen_all(const std::byte *from, float *out, std::size_t count) {
    for (std::size_t i = 0; i < count; ++i) {
        std::uint16_t word = 0;
        std::memcpy(&word, from + 2 * i, 2);
        out[i] = Widen(word);
    }
}

template <std::uint16_t (*Narrow)(float)> HWY_INLINE void narrow_all(const float *from, std::byte *to, std::size_t count) {
    for (std::size_t i = 0; i < count; ++i) {
        const std::uint16_t word = Narrow(from[i]);
        std::memcpy(to + 2 * i, &word, 2);
    }
}

void widen_here(bool half, const std::byte *from, float *out, std::size_t count) {
    half ? widen_all<device::widen_half>(from, out, count) : widen_all<device::widen_bfloat>(from, out, count);
}

void narrow_here(bool half, const float *from, std::byte *to, std::size_t count) {
    half ? narrow_all<device::narrow_half>(from, to, count) : narrow_all<device::narrow_bfloat>(from, to, count);
}

/// out = start - end for bfloat16, where `start` is first rounded to that type.
void subtract_bfloat_here(const float *start, const std::byte *end, float *out, std::size_t count) {
    for (std::size_t i = 0; i < count; ++i) {
        std::uint16_t word = 0;
        std::memcpy(&word, end + 2 * i, 2);
        out[i] = device::widen_bfloat(device::narrow_bfloat(start[i])) - device::widen_bfloat(word);
    }
}

const char *target_here() { return hwy::TargetName(HWY_TARGET); }

}  // namespace pccl::train::HWY_NAMESPACE
HWY_AFTER_NAMESPACE();

#if HWY_ONCE
namespace pccl::train {

HWY_EXPORT(subtract_here);
HWY_EXPORT(multiply_here);
HWY_EXPORT(divide_here);
HWY_EXPORT(sgd_here);
HWY_EXPORT(heavy_ball_here);
HWY_EXPORT(nesterov_here);
HWY_EXPORT(clipped_heavy_ball_here);
HWY_EXPORT(mix_here);
HWY_EXPORT(overlay_here);
HWY_EXPORT(add_squares_here);
HWY_EXPORT(first_of_exponent_here);
HWY_EXPORT(widen_here);
HWY_EXPORT(narrow_here);
HWY_EXPORT(subtract_bfloat_here);
HWY_EXPORT(target_here);

namespace {

constexpr std::size_t kBlock = 1024;  // elements that are converted or summed at a time

}  // namespace

void SumOfSquares::add(const float *x, std::size_t count) {
    std::size_t i = 0;
    for (; i + sums_.size() <= count; i += sums_.size()) {
        for (std::size_t lane = 0; lane < sums_.size(); ++lane)
            sums_[lane] += static_cast<double>(x[i + lane]) * static_cast<double>(x[i + lane]);
    }
    for (; i < count; ++i)
        sums_[i % sums_.size()] += static_cast<double>(x[i]) * static_cast<double>(x[i]);
}

/// Not inlined, so that it is not moved past the restoration of the caller's mode.
[[gnu::noinline]] double SumOfSquares::total() const {
    double sum = 0.0;
    for (const double s : sums_)
        sum += s;
    return sum;
}

std::size_t parameter_bytes(pcclDataType_t type) {
    switch (type) {
    case pcclFloat: return 4;
    case pcclFloat16:
    case pcclBFloat16: return 2;
    default: return 0;
    }
}

void load(pcclDataType_t type, const void *from, float *out, std::size_t count) {
    const FloatMode mode;
    if (type != pcclFloat)
        return HWY_DYNAMIC_DISPATCH(widen_here)(type == pcclFloat16, static_cast<const std::byte *>(from), out, count);
    if (count != 0) std::memcpy(out, from, count * sizeof(float));
}

void store(pcclDataType_t type, const float *from, void *to, std::size_t count) {
    const FloatMode mode;
    if (type != pcclFloat)
        return HWY_DYNAMIC_DISPATCH(narrow_here)(type == pcclFloat16, from, static_cast<std::byte *>(to), count);
    if (count != 0) std::memcpy(to, from, count * sizeof(float));
}

void difference(pcclDataType_t type, const float *start, const void *end, float *out, std::size_t count) {
    const FloatMode mode;
    if (type == pcclFloat) return HWY_DYNAMIC_DISPATCH(subtract_here)(start, static_cast<const float *>(end), out, count);
    if (type == pcclBFloat16)
        return HWY_DYNAMIC_DISPATCH(subtract_bfloat_here)(start, static_cast<const std::byte *>(end), out, count);
    std::array<float, kBlock> held, now;
    std::array<std::uint16_t, kBlock> narrowed;
    for (std::size_t i = 0; i < count; i += kBlock) {
        const std::size_t n = std::min(kBlock, count - i);
        store(type, start + i, narrowed.data(), n);
        load(type, narrowed.data(), held.data(), n);
        load(type, static_cast<const std::byte *>(end) + 2 * i, now.data(), n);
        HWY_DYNAMIC_DISPATCH(subtract_here)(held.data(), now.data(), out + i, n);
    }
}

void multiply(float *x, float by, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(multiply_here)(x, by, count);
}
void divide(float *x, float by, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(divide_here)(x, by, count);
}

void sgd(float *p, const float *g, float rate, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(sgd_here)(p, g, rate, count);
}

void heavy_ball(float *p, float *v, const float *g, float rate, float momentum, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(heavy_ball_here)(p, v, g, rate, momentum, count);
}

void nesterov(float *p, float *v, const float *g, float rate, float momentum, float push, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(nesterov_here)(p, v, g, rate, momentum, push, count);
}

double clipped_heavy_ball(float *p, float *v, const float *g, float rate, float momentum, float divisor, float bound,
                          std::size_t count) {
    const FloatMode mode;
    SumOfSquares moved;
    clipped_heavy_ball(p, v, g, rate, momentum, divisor, bound, count, moved);
    return moved.total();
}

void clipped_heavy_ball(float *p, float *v, const float *g, float rate, float momentum, float divisor, float bound,
                        std::size_t count, SumOfSquares &moved) {
    const FloatMode mode;
    if (bound == 0.0F) bound = std::bit_cast<float>(0x7F800000U);  // infinity
    std::array<float, kBlock> by;
    for (std::size_t i = 0; i < count; i += kBlock) {
        const std::size_t n = std::min(kBlock, count - i);
        HWY_DYNAMIC_DISPATCH(clipped_heavy_ball_here)(p + i, v + i, g + i, by.data(), rate, momentum, divisor, bound, n);
        moved.add(by.data(), n);
    }
}

double squared_distance(const float *a, const float *b, std::size_t count) {
    const FloatMode mode;
    SumOfSquares sum;
    std::array<float, kBlock> between;
    for (std::size_t i = 0; i < count; i += kBlock) {
        const std::size_t n = std::min(kBlock, count - i);
        HWY_DYNAMIC_DISPATCH(subtract_here)(a + i, b + i, between.data(), n);
        sum.add(between.data(), n);
    }
    return sum.total();
}

void add_squares(float *lanes, const float *x, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(add_squares_here)(lanes, x, count);
}

void mix(float *x, const float *p, float own, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(mix_here)(x, p, own, count);
}

void overlay(float *x, float *q, const float *p, const float *d, float rate, float momentum, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(overlay_here)(x, q, p, d, rate, momentum, count);
}

std::size_t first_not_finite(const float *x, std::size_t count) {
    return HWY_DYNAMIC_DISPATCH(first_of_exponent_here)(x, 0x7F800000, count);
}

bool all_below(const float *x, float power_of_two, std::size_t count) {
    return HWY_DYNAMIC_DISPATCH(first_of_exponent_here)(x, std::bit_cast<std::int32_t>(power_of_two), count) == count;
}

const char *vector_target() { return HWY_DYNAMIC_DISPATCH(target_here)(); }

}  // namespace pccl::train
#endif
