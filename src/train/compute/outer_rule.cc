// See train/compute/outer_rule.h.
#include "train/compute/outer_rule.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>

#include "base/float_mode.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

struct PackedFactors {
    float rate;
    std::uint16_t momentum, push;  ///< in 1024ths, to which AutoRule rounds them
};

}  // namespace

double OuterRule::step(float *p, float *v, const float *g, const StepFactors &factors, std::size_t count) const {
    const FloatMode mode;
    SumOfSquares moved;
    step(p, v, g, factors, count, moved);
    return moved.total();
}

void OuterRule::step(float *p, float *v, const float *g, const StepFactors &factors, std::size_t count,
                     SumOfSquares &moved) const {
    const float rate = factors.rate, momentum = factors.momentum;
    if (penalized_)
        clipped_heavy_ball(p, v, g, rate, momentum, static_cast<float>(factors.penalty), config_.clip_momentum, count, moved);
    else if (config_.outer_optimizer == pcclOuterSgd)
        sgd(p, g, rate, count);
    else if (config_.outer_optimizer == pcclOuterHeavyBall)
        heavy_ball(p, v, g, rate, momentum, count);
    else
        nesterov(p, v, g, rate, momentum, push_of(factors), count);
}

/// With magnitudes below 2^96, a step cannot overflow: the new momentum is below 2^96 + 2^96 = 2^97, and a parameter changes by
/// at most 2^20 (2^96 + 2^97) < 2^118.
bool OuterRule::is_tame(const StepFactors &factors) {
    return std::abs(factors.rate) <= 0x1p20F && std::abs(factors.momentum) <= 1.0F && std::abs(factors.push) <= 1.0F &&
           factors.penalty >= 1.0;
}

bool OuterRule::is_safe(const float *p, const float *v, const float *g, const StepFactors &factors, std::size_t count) {
    return is_tame(factors) && all_below(g, kSmallMagnitude, count) && all_below(p, kSmallMagnitude, count) &&
           (!v || all_below(v, kSmallMagnitude, count));
}

std::size_t OuterRule::first_overflow(const float *p, const float *v, const float *g, const StepFactors &factors,
                                      std::size_t count) const {
    if (is_safe(p, v, g, factors, count)) return count;
    std::array<float, 1024> parameters, momentum;
    for (std::size_t i = 0; i < count; i += parameters.size()) {
        const std::size_t n = std::min(parameters.size(), count - i);
        std::copy_n(p + i, n, parameters.data());
        if (v) std::copy_n(v + i, n, momentum.data());
        static_cast<void>(step(parameters.data(), v ? momentum.data() : nullptr, g + i, factors, n));
        const std::size_t first = std::min(first_not_finite(parameters.data(), n), v ? first_not_finite(momentum.data(), n) : n);
        if (first != n) return i + first;
    }
    return count;
}

StepFactors OuterRule::factors(const Counters &counters) const {
    return {penalty(counters), config_.outer_learning_rate, config_.outer_momentum};
}

std::uint64_t OuterRule::pack(const StepFactors &factors) const {
    if (config_.outer_optimizer != pcclOuterAuto) return std::bit_cast<std::uint64_t>(factors.penalty);
    const auto narrow = [](float share) { return static_cast<std::uint16_t>(share * 1024.0F); };
    return std::bit_cast<std::uint64_t>(PackedFactors{factors.rate, narrow(factors.momentum), narrow(factors.push)});
}

StepFactors OuterRule::unpack(std::uint64_t word) const {
    if (config_.outer_optimizer != pcclOuterAuto)
        return {std::bit_cast<double>(word), config_.outer_learning_rate, config_.outer_momentum};
    const auto [rate, momentum, push] = std::bit_cast<PackedFactors>(word);
    return {.rate = rate, .momentum = static_cast<float>(momentum) / 1024.0F, .push = static_cast<float>(push) / 1024.0F};
}

double OuterRule::penalty(const Counters &counters) const {
    if (!penalized_) return 1.0;
    if (config_.penalty_mode == pcclPenaltyConstant) return config_.penalty;
    const MoveNorms norms = counters.history.norms();
    return config_.penalty_mode == pcclPenaltyGapAware && norms.usual > 0.0 ? 1.0 + norms.last / norms.usual : 1.0;
}

void OuterRule::moved(Counters &counters, double squares) const {
    const double usual = counters.history.norms().usual, last = std::sqrt(squares);
    counters.history = RuleHistory(MoveNorms{usual > 0.0 ? 0.9 * usual + 0.1 * last : last, last});
}

}  // namespace pccl::train
