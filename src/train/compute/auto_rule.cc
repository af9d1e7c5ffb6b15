// See train/compute/auto_rule.h.
#include "train/compute/auto_rule.h"

#include <algorithm>
#include <cmath>

#include "op/streams.h"

namespace pccl::train {
namespace {

struct Tuning {
    double rate;     ///< for peers that agree completely
    double largest;  ///< rate; Nesterov's step with the momentum 0.9 is stable below 1.357
    double gain;     ///< the full momentum u has 1 / (1 - u) = 1 + gain (peers - 1)
    double most;     ///< momentum
    double rising;   ///< rounds until the momentum is full
};
constexpr Tuning kAtOnce{0.7, 1.3, 1.9, 0.9, 20.0}, kLate{0.5, 0.93, 1.5, 0.85, 20.0}, kSparse{0.7, 1.35, 1.33, 0.85, 25.0};

constexpr float kOwnShare = 0.7F;

const Tuning &tuning_of(const MethodTraits &method) {
    return method.is_sparse() ? kSparse : method.is_delayed() ? kLate : kAtOnce;
}

/// a / b, at most 1; 1 if it is not known.
double share(double a, double b) {
    return a > 0.0 && b > 0.0 && std::isfinite(a) && std::isfinite(b) ? std::min(a / b, 1.0) : 1.0;
}

/// A delay harms less if a round removes little of the error, so short rounds begin with a larger rate.
double head_start_of(const pcclTrainerConfig_t &config) {
    return traits_of(config).is_delayed() ? std::clamp(std::sqrt(std::sqrt(25.0 / config.sync_every)), 1.0, 1.5) : 1.0;
}

/// Rounds to a 1024th, so that the last bits of a sum, which differ with `sharded`, rarely change a step.
float coarse(double value) { return static_cast<float>(std::round(1024.0 * value) / 1024.0); }

}  // namespace

AutoRule::AutoRule(const pcclTrainerConfig_t &config)
    : method_(traits_of(config)), fragments_(fragments_of(config)),
      sent_share_(config.sparse_keep / static_cast<double>(op::kSparseChunk)), head_start_(head_start_of(config)),
      mean_of_senders_(config.sparse_mean == pcclMeanOfSenders) {}

double AutoRule::largest_rate(std::uint32_t peers) const {
    const double largest = tuning_of(method_).largest;
    if (!method_.is_sparse()) return std::min(largest, tuning_of(method_).rate * std::sqrt(peers));
    double unsent = 1.0;  // the chance that no peer sends an element; std::pow differs between libraries
    for (std::uint32_t i = 0; i < peers; ++i)
        unsent *= 1.0 - sent_share_;
    const double senders = sent_share_ / (1.0 - unsent);  // their expected share of the peers, for an element that is sent
    return largest * (mean_of_senders_ ? std::sqrt(senders) : 1.0 / std::sqrt(senders));
}

StepFactors AutoRule::factors(const Counters &counters, std::size_t fragment, const AverageMeasures &measures) const {
    const double size = std::sqrt(measures.peer_square);
    StepFactors out{.rate = 1.0F, .size = std::isfinite(size) ? size : 0.0};
    if (measures.peers <= 1) return out;

    const Tuning &tuning = tuning_of(method_);
    const std::uint64_t round = counters.outer_steps / fragments_;
    const double full = std::min(tuning.most, 1.0 - 1.0 / (1.0 + tuning.gain * (measures.peers - 1)));
    const double risen = std::min(1.0, static_cast<double>(round) / tuning.rising);
    const double shrunk = fragment == 0 ? share(out.size, counters.last_move) : share(counters.last_move, counters.usual_move);
    const double agreement = share(measures.average_square, measures.peer_square);
    const double rate = std::min(tuning.rate / std::sqrt(agreement), largest_rate(measures.peers));
    out.rate = coarse(rate * (1.0 + (head_start_ - 1.0) * (1.0 - risen)));
    out.momentum = out.size == 0.0 ? 0.0F : coarse(full * risen * shrunk);
    return out;
}

void AutoRule::applied(Counters &counters, std::size_t fragment, const StepFactors &factors) {
    if (fragment != 0) return;
    counters.usual_move = counters.last_move;
    counters.last_move = factors.size;
}

float AutoRule::own_share(std::uint32_t peers) { return peers <= 1 ? 1.0F : kOwnShare; }

}  // namespace pccl::train
