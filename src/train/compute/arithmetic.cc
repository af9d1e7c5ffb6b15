// See train/compute/arithmetic.h. This file has the host's arithmetic; device_arithmetic.cc has that of devices.
#include "train/compute/arithmetic.h"

#include <algorithm>
#include <array>

#include "base/resources.h"
#include "device/copy.h"
#include "kernel/copy.h"
#include "train/compute/device_arithmetic.h"
#include "train/compute/squares.h"
#include "train/simd/steps.h"
#include "train/simd/vector.h"
#include "train/state/parameter_access.h"

namespace pccl::train {
namespace {

constexpr std::size_t kBlock = 4096;  // elements that fit in the first-level cache between two passes
using Block = std::array<float, kBlock>;

/// Calls `body(first, count)` for the parts of a flat buffer, on several threads if it is large.
template <class Body> void each_part(std::size_t count, Body body) {
    constexpr std::size_t kPart = std::size_t{1} << 18U;
    constexpr std::size_t kPartsPerThread = 2;
    for_each_in_parallel((count + kPart - 1) / kPart, kPartsPerThread,
                         [&](std::size_t i) { body(i * kPart, std::min(kPart, count - i * kPart)); });
}

class HostArithmetic final : public Arithmetic {
public:
    HostArithmetic(const std::vector<Parameter> &parameters, void *stream)
        : Arithmetic(parameters, stream), access_(parameters, stream) {}

    void load(const Fragment &fragment, float *state) override {
        const bool past_cache = kernel::exceeds_cache(fragment.count * sizeof(float));
        access_.visit_in_parallel(fragment, Access::read, [&](const Range &range) {
            if (past_cache && range.parameter.type == pcclFloat)
                kernel::copy_past_cache(state + range.flat, range.elements, range.count * sizeof(float));
            else
                train::load(range.parameter.type, range.elements, state + range.flat, range.count);
            return range.count;
        });
    }
    void store(const Fragment &fragment, const float *state) override {
        access_.visit_in_parallel(fragment, Access::write, [&](const Range &range) {
            train::store(range.parameter.type, state + range.flat, range.elements, range.count);
            return range.count;
        });
    }
    std::size_t subtract(const Fragment &fragment, const float *start, float *out) override;
    std::size_t first_not_finite(const Fragment &fragment) override;
    std::size_t mix(const Fragment &fragment, const float *state, float own) override;
    std::size_t follow(const Fragment &fragment, float *from, const float *state) override;
    std::size_t take_steps(const Fragment &fragment, float *base, float *out) override;
    std::size_t rebase(const Fragment &fragment, float *base, const float *state) override;

    void copy(const float *from, float *to, std::size_t count) override {
        each_part(count, [&](std::size_t i, std::size_t n) { std::copy_n(from + i, n, to + i); });
    }
    void zero(float *x, std::size_t count) override { std::fill_n(x, count, 0.0F); }
    void add(float *x, const float *y, std::size_t count) override { sgd(x, y, -1.0F, count); }
    void multiply(float *x, float by, std::size_t count) override { train::multiply(x, by, count); }
    void divide(float *x, float by, std::size_t count) override { train::divide(x, by, count); }
    void overlay(float *x, float *q, const float *p, const float *d, float rate, float momentum, std::size_t count) override {
        each_part(count, [&](std::size_t i, std::size_t n) { train::overlay(x + i, q + i, p + i, d + i, rate, momentum, n); });
    }
    std::size_t first_not_finite(const float *x, std::size_t count) override { return train::first_not_finite(x, count); }
    double squares(const float *x, std::size_t count) override { return sum_of_squares(x, count); }
    void gather(const float *x, std::span<const op::Span> spans, std::span<float> out) override {
        auto to = out.begin();
        for (const op::Span span : spans)
            to = std::copy_n(x + span.begin, span.count, to);
    }
    float value(const float *x) override { return *x; }
    void set_value(float *x, float value) override { *x = value; }

    std::size_t step(const OuterRule &rule, float *p, float *v, const float *g, const StepFactors &factors, std::size_t count,
                     double &squares) override {
        // The check comes before the step, because the step must change all elements or none.
        const std::size_t overflow = rule.first_overflow(p, v, g, factors, count);
        if (overflow == count) squares = rule.step(p, v, g, factors, count);
        return overflow;
    }
    std::uint64_t digest(const OuterState &state, const Counters &counters) override { return state.digest(counters); }
    Status wait_for_own_work() override { return access_.status(); }
    ParameterAccess *access() override { return &access_; }

private:
    /// Calls `body(type, elements, first element in the flat state, count)` for blocks that stay in the cache. The results of
    /// `body` and of this function are those of ParameterAccess::visit_in_parallel().
    template <class Body> std::size_t each_block(const Fragment &fragment, Access how, Body body) {
        return access_.visit_in_parallel(fragment, how, [&](const Range &range) {
            const std::size_t size = parameter_bytes(range.parameter.type);
            for (std::size_t i = 0; i < range.count; i += kBlock) {
                void *const elements = static_cast<std::byte *>(range.elements) + i * size;
                const std::size_t count = std::min(kBlock, range.count - i);
                const std::size_t first = body(range.parameter.type, elements, range.flat + i, count);
                if (first != count) return i + first;
            }
            return range.count;
        });
    }

    ParameterAccess access_;
};

std::size_t HostArithmetic::subtract(const Fragment &fragment, const float *start, float *out) {
    return each_block(fragment, Access::read, [&](pcclDataType_t type, const void *elements, std::size_t flat, std::size_t n) {
        float *const to = out + (flat - fragment.first);
        difference(type, start + flat, elements, to, n);
        return train::first_not_finite(to, n);
    });
}

std::size_t HostArithmetic::first_not_finite(const Fragment &fragment) {
    return each_block(fragment, Access::read, [](pcclDataType_t type, const void *elements, std::size_t, std::size_t n) {
        Block values;
        train::load(type, elements, values.data(), n);
        return train::first_not_finite(values.data(), n);
    });
}

std::size_t HostArithmetic::mix(const Fragment &fragment, const float *state, float own) {
    return each_block(fragment, Access::update, [&](pcclDataType_t type, void *elements, std::size_t flat, std::size_t n) {
        Block values;
        train::load(type, elements, values.data(), n);
        const std::size_t first = train::first_not_finite(values.data(), n);
        train::mix(values.data(), state + flat, own, n);
        train::store(type, values.data(), elements, n);
        return first;
    });
}

/// The parameters of a GPU cross the bus once in each direction, and both copies overlap the arithmetic.
std::size_t HostArithmetic::follow(const Fragment &fragment, float *from, const float *state) {
    return each_block(fragment, Access::update, [&](pcclDataType_t type, void *elements, std::size_t flat, std::size_t n) {
        Block block;
        float *const steps = block.data();
        difference(type, from + flat, elements, steps, n);
        const std::size_t first = train::first_not_finite(steps, n);
        train::overlay(steps, steps, state + flat, steps, 1.0F, 0.0F, n);
        train::store(type, steps, elements, n);
        return first;
    });
}

std::size_t HostArithmetic::take_steps(const Fragment &fragment, float *base, float *out) {
    return access_.visit_in_parallel(fragment, Access::read, [base, out, first = fragment.first](const Range &range) {
        return train::take_steps(range.parameter.type, range.elements, base + range.flat, out + (range.flat - first),
                                 range.count);
    });
}

std::size_t HostArithmetic::rebase(const Fragment &fragment, float *base, const float *state) {
    return access_.visit_in_parallel(fragment, Access::update, [base, state](const Range &range) {
        return train::rebase(range.parameter.type, range.elements, base + range.flat, state + range.flat, range.count);
    });
}

}  // namespace

Status Arithmetic::wait() {
    if (queued_on_) PCCL_TRY(device::wait_for(parameters_.front().data, queued_on_));
    return wait_for_own_work();
}

void Arithmetic::queue_on(void *stream) {
    queued_on_ = stream;
    if (access()) access()->use_stream(this->stream());
}

std::size_t Arithmetic::take_steps(const Fragment &fragment, float *base, float *out) {
    const std::size_t first = subtract(fragment, base, out);
    load(fragment, base);
    return first;
}

/// Sets `from` to state - (from - parameters), and returns as subtract() does.
std::size_t Arithmetic::add_steps(const Fragment &fragment, float *from, const float *state) {
    float *const own = from + fragment.first;
    const std::size_t first = subtract(fragment, from, own);
    overlay(own, own, state + fragment.first, own, 1.0F, 0.0F, fragment.count);
    return first;
}

std::size_t Arithmetic::follow(const Fragment &fragment, float *from, const float *state) {
    const std::size_t first = add_steps(fragment, from, state);
    if (first == fragment.count) store(fragment, from);
    return first;
}

std::size_t Arithmetic::rebase(const Fragment &fragment, float *base, const float *state) {
    const std::size_t first = Arithmetic::follow(fragment, base, state);
    return first == fragment.count ? add_steps(fragment, base, state) : first;
}

Result<std::unique_ptr<Arithmetic>> make_arithmetic(device::Place device, const std::vector<Parameter> &parameters,
                                                    void *stream) {
    if (!device.host()) return make_device_arithmetic(device, parameters, stream);
    return std::unique_ptr<Arithmetic>(std::make_unique<HostArithmetic>(parameters, stream));
}

}  // namespace pccl::train
