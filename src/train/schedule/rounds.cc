// See train/schedule/rounds.h.
#include "train/schedule/rounds.h"

#include <algorithm>
#include <cmath>

namespace pccl::train {
namespace {

constexpr double kLongest = 1U << 20U;  // inner steps
/// Smaller changes of the length are noise of the measurement.
constexpr double kLeastChange = 0.125;

}  // namespace

std::uint64_t Rounds::length() const { return adapts() && counters_.run.round_length != 0 ? counters_.run.round_length : every_; }

bool Rounds::begins(std::size_t fragment, std::uint64_t step) const {
    if (adapts()) return step == end(step);
    return step % every_ == offset(fragment) % every_;
}

bool Rounds::begins(std::uint64_t step) const {
    for (std::size_t i = 0; i < fragments_; ++i)
        if (begins(i, step)) return true;
    return false;
}

std::uint64_t Rounds::end(std::uint64_t step) const {
    if (adapts()) return std::max(step, counters_.run.round_end != 0 ? counters_.run.round_end : every_);
    if (step == 0) return 0;
    const std::uint64_t before = ended(step - 1);
    return before / fragments_ * every_ + offset(before % fragments_);
}

/// The number of rounds of fixed length that end with this inner step or earlier.
std::uint64_t Rounds::ended(std::uint64_t step) const {
    return step / every_ * fragments_ + ((step % every_ + 1) * fragments_ - 1) / every_;
}

std::uint8_t Rounds::ending() const {
    return static_cast<std::uint8_t>(adapts() ? counters_.run.rounds + 1 : ended(counters_.inner_steps));
}

std::uint8_t Rounds::present() const {
    return static_cast<std::uint8_t>(adapts() ? counters_.run.rounds + 1 : ended(counters_.inner_steps) + 1);
}

void Rounds::begun() {
    if (!adapts()) return;
    ++counters_.run.rounds;
    counters_.run.round_end = counters_.inner_steps + length();
}

void Rounds::adapt(double average_s, double step_s) {
    if (!adapts() || !(average_s > 0.0) || !(step_s > 0.0)) return;
    const auto now = static_cast<double>(length());
    const double wanted = average_s * (hidden_ ? 1.0 : 1.0 - share_) / (share_ * step_s);
    const double next = std::clamp(std::ceil(wanted), std::max(1.0, now / 2), std::min(kLongest, 2 * now));
    if (std::abs(next - now) > kLeastChange * now) counters_.run.round_length = static_cast<std::uint32_t>(next);
}

}  // namespace pccl::train
