// See masters_watch.h.
#include "train/program/masters_watch.h"

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <functional>

#include "device/outer_element.h"

namespace pccl::train {
namespace {

constexpr std::size_t kTensors = 16;
constexpr std::size_t kElementsOfTensor = 32;
/// A verdict needs this many changed elements, from several averages if necessary, because a few can return by chance.
constexpr std::size_t kFewestElements = 64;
constexpr int kMostLost = 2;
/// An average is lost if the elements are nearer to the values with master weights than this share of the other distance.
constexpr double kNear = 0.4;

std::vector<float> sample(const std::vector<Parameter> &parameters) {
    std::vector<float> values;
    for (std::size_t i = 0; i < parameters.size(); i += parameters.size() / kTensors + 1) {
        const Parameter &one = parameters[i];
        if (one.type == pcclFloat || !one.place.host()) continue;
        for (std::size_t at = 0; at < one.count; at += one.count / kElementsOfTensor + 1) {
            std::uint16_t bits = 0;
            std::memcpy(&bits, one.at(at), sizeof bits);
            values.push_back(one.type == pcclFloat16 ? device::widen_half(bits) : device::widen_bfloat(bits));
        }
    }
    return values;
}

}  // namespace

Status MastersWatch::before_step(const std::vector<Parameter> &parameters) {
    const std::vector<float> now = sample(parameters);
    if (now.size() != after_.size()) {
        inner_step_.clear();
    } else if (before_ == after_ || inner_step_.empty()) {
        inner_step_.resize(now.size());
        std::ranges::transform(now, after_, inner_step_.begin(), std::minus{});
    } else {
        for (std::size_t i = 0; i < now.size(); ++i) {
            if (before_[i] == after_[i]) continue;
            ++evidence_.elements;
            const double start = static_cast<double>(now[i]) - inner_step_[i];
            evidence_.from_before += (start - before_[i]) * (start - before_[i]);
            evidence_.from_after += (start - after_[i]) * (start - after_[i]);
        }
        if (evidence_.elements >= kFewestElements) {
            lost_in_a_row_ = evidence_.from_before < kNear * kNear * evidence_.from_after ? lost_in_a_row_ + 1 : 0;
            evidence_ = {};
        }
    }
    before_ = now;
    if (lost_in_a_row_ < kMostLost) return {};
    return Error{pcclInvalidUsage, "this peer would train alone: its program has overwritten the last averages with its earlier "
                                   "parameters. If it has float32 master weights, pass those to pcclCreateTrainer instead"};
}

void MastersWatch::after_step(const std::vector<Parameter> &parameters) { after_ = sample(parameters); }

}  // namespace pccl::train
