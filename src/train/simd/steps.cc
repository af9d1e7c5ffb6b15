// See train/simd/steps.h. The compiler vectorizes the loops for each instruction set.
#include "train/simd/steps.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cstdint>
#include <cstring>

#undef HWY_TARGET_INCLUDE
#define HWY_TARGET_INCLUDE "train/simd/steps.cc"
#include <hwy/cache_control.h>
#include <hwy/foreach_target.h>
#include <hwy/highway.h>

#include "base/float_mode.h"
#include "device/outer_element.h"
#include "train/simd/vector.h"

HWY_BEFORE_NAMESPACE();
namespace pccl::train::HWY_NAMESPACE {

/// The processor's own prefetch stops at each page, so the passes ask for the elements that are kAhead further.
constexpr std::size_t kRun = 64, kAhead = 512, kLine = 64;
constexpr std::uint32_t kExponentBits = 0x7F800000;

template <pcclDataType_t Type> struct Element {
    using Word = std::conditional_t<Type == pcclFloat, float, std::uint16_t>;

    static HWY_INLINE Word narrow(float value) {
        if constexpr (Type == pcclFloat)
            return value;
        else
            return Type == pcclFloat16 ? device::narrow_half(value) : device::narrow_bfloat(value);
    }
    static HWY_INLINE float widen(Word word) {
        if constexpr (Type == pcclFloat)
            return word;
        else
            return Type == pcclFloat16 ? device::widen_half(word) : device::widen_bfloat(word);
    }
    static HWY_INLINE float read(const std::byte *from, std::size_t i) {
        Word word{};
        std::memcpy(&word, from + i * sizeof word, sizeof word);
        return widen(word);
    }
};

HWY_INLINE void prefetch_run(const void *buffer, std::size_t first, std::size_t size) {
    for (std::size_t at = 0; at < kRun * size; at += kLine)
        hwy::Prefetch(static_cast<const char *>(buffer) + first * size + at);
}

/// Returns the largest exponent of a step. `other` is the state if `Merges`, and is not used otherwise.
template <class E, bool Merges>
HWY_INLINE std::uint32_t pass_run(std::byte *HWY_RESTRICT parameters, float *HWY_RESTRICT base, const float *HWY_RESTRICT other,
                                  float *HWY_RESTRICT steps, std::size_t count) {
    std::uint32_t most = 0;
    for (std::size_t i = 0; i < count; ++i) {
        const float own = E::read(parameters, i), step = E::widen(E::narrow(base[i])) - own;
        most = std::max(most, std::bit_cast<std::uint32_t>(step) & kExponentBits);
        steps[i] = step;
        if constexpr (Merges) {
            const auto word = E::narrow(other[i] - step);
            std::memcpy(parameters + i * sizeof word, &word, sizeof word);
            base[i] = other[i];
        } else {
            base[i] = own;
        }
    }
    return most;
}

template <class E, bool Merges>
std::size_t pass(std::byte *parameters, float *base, const float *state, float *out, std::size_t count) {
    constexpr std::size_t kSize = sizeof(typename E::Word);
    std::array<float, kRun> unused{};
    for (std::size_t i = 0; i < count; i += kRun) {
        if (i + kAhead + kRun <= count) {
            prefetch_run(parameters, i + kAhead, kSize);
            prefetch_run(base, i + kAhead, sizeof(float));
            prefetch_run(Merges ? state : out, i + kAhead, sizeof(float));
        }
        const std::size_t n = std::min(kRun, count - i);
        float *const steps = Merges ? unused.data() : out + i;
        if (pass_run<E, Merges>(parameters + i * kSize, base + i, Merges ? state + i : nullptr, steps, n) == kExponentBits)
            return i + first_not_finite(steps, n);
    }
    return count;
}

template <class E> void correct_run(std::byte *HWY_RESTRICT parameters, const float *HWY_RESTRICT correction, std::size_t count) {
    for (std::size_t i = 0; i < count; ++i) {
        const auto word = E::narrow(E::read(parameters, i) - correction[i]);
        std::memcpy(parameters + i * sizeof word, &word, sizeof word);
    }
}

template <class E> void correct_all(std::byte *parameters, const float *correction, std::size_t count) {
    constexpr std::size_t kSize = sizeof(typename E::Word);
    for (std::size_t i = 0; i < count; i += kRun) {
        if (i + kAhead + kRun <= count) {
            prefetch_run(parameters, i + kAhead, kSize);
            prefetch_run(correction, i + kAhead, sizeof(float));
        }
        correct_run<E>(parameters + i * kSize, correction + i, std::min(kRun, count - i));
    }
}

void correct_here(pcclDataType_t type, std::byte *parameters, const float *correction, std::size_t count) {
    if (type == pcclFloat) return correct_all<Element<pcclFloat>>(parameters, correction, count);
    (type == pcclFloat16 ? correct_all<Element<pcclFloat16>> : correct_all<Element<pcclBFloat16>>)(parameters, correction, count);
}

/// Merges if `state` is given.
std::size_t pass_here(pcclDataType_t type, std::byte *parameters, float *base, const float *state, float *out,
                      std::size_t count) {
    const auto with = [&]<class E>(E) { return (state ? pass<E, true> : pass<E, false>)(parameters, base, state, out, count); };
    if (type == pcclFloat) return with(Element<pcclFloat>{});
    return type == pcclFloat16 ? with(Element<pcclFloat16>{}) : with(Element<pcclBFloat16>{});
}

}  // namespace pccl::train::HWY_NAMESPACE
HWY_AFTER_NAMESPACE();

#if HWY_ONCE
namespace pccl::train {

HWY_EXPORT(pass_here);
HWY_EXPORT(correct_here);

void correct(pcclDataType_t type, void *parameters, const float *correction, std::size_t count) {
    const FloatMode mode;
    HWY_DYNAMIC_DISPATCH(correct_here)(type, static_cast<std::byte *>(parameters), correction, count);
}

std::size_t take_steps(pcclDataType_t type, const void *parameters, float *base, float *out, std::size_t count) {
    const FloatMode mode;
    auto *const read = static_cast<std::byte *>(const_cast<void *>(parameters));  // NOLINT(*-const-cast): only a merge writes
    return HWY_DYNAMIC_DISPATCH(pass_here)(type, read, base, nullptr, out, count);
}

std::size_t rebase(pcclDataType_t type, void *parameters, float *base, const float *state, std::size_t count) {
    const FloatMode mode;
    return HWY_DYNAMIC_DISPATCH(pass_here)(type, static_cast<std::byte *>(parameters), base, state, nullptr, count);
}

}  // namespace pccl::train
#endif
