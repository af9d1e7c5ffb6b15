// See train/methods/gossip/model_mix.h.
#include "train/methods/gossip/model_mix.h"

#include <algorithm>
#include <array>

#include "train/methods/gossip/variance.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

bool matches(const std::string &name, std::string pattern) {
    const bool any_before = pattern.starts_with('*');
    if (any_before) pattern.erase(0, 1);
    const bool any_after = pattern.ends_with('*');
    if (any_after) pattern.pop_back();
    if (any_before && any_after) return name.find(pattern) != std::string::npos;
    if (any_before) return name.ends_with(pattern);
    return any_after ? name.starts_with(pattern) : name == pattern;
}

}  // namespace

bool is_named(const std::string &name, const std::string &patterns) {
    for (std::size_t begin = 0; begin <= patterns.size();) {
        const std::size_t end = std::min(patterns.find(',', begin), patterns.size());
        if (end != begin && matches(name, patterns.substr(begin, end - begin))) return true;
        begin = end + 1;
    }
    return false;
}

void ModelMix::fit_to(const std::vector<Parameter> &parameters, OuterState &state) {
    corrected_.clear();
    for (const Parameter &p : parameters)
        corrected_.push_back(config_.variance != pcclVarianceNone && p.count > 1 && !is_named(p.name, uncorrected_));
    variances_.assign(parameters.size(), 0.0);
    received_.use(state.sum, state.size);
}

void ModelMix::add(std::shared_ptr<const float> model, std::uint64_t age, const std::vector<double> &variances) {
    const double weight = config_.weigh_by_age ? static_cast<double>(std::max<std::uint64_t>(age, 1)) : 1.0;
    received_.add(std::move(model), weight);
    for (std::size_t i = 0; i < variances.size(); ++i)
        variances_[i] += weight * variances[i];
    weights_ += weight;
    oldest_age_ = std::max(oldest_age_, age);
}

/// The variance to restore is computed before the models are mixed.
void ModelMix::mix_tensor(float *parameters, const Segment &segment, double own, bool is_finite) const {
    const std::size_t i = segment.parameter;
    float *model = parameters + segment.flat;
    if (!is_finite) std::fill_n(model, segment.count, 0.0F);
    const bool needs_own = corrected_[i] && config_.variance != pcclVarianceOfReceived;
    const double before = needs_own ? moments(model, segment.count).variance : 0.0;
    const double others = variances_[i] / weights_;
    double target = others;
    if (config_.variance == pcclVarianceOfOwn && is_finite) target = before;
    if (config_.variance == pcclVarianceWeighted) target = own * before + (1.0 - own) * others;
    const ComputeBlock mix = [&](std::size_t first, std::size_t count, double *out) {
        received_.compute(segment.flat + first, count, out);
        average(out, model + first, own, (1.0 - own) / weights_, count);
    };
    const Moments now = corrected_[i] ? moments(mix, segment.count) : Moments{};
    std::array<double, kComputedBlock> block;
    for (std::size_t first = 0; first < segment.count; first += block.size()) {
        const std::size_t count = std::min(block.size(), segment.count - first);
        mix(first, count, block.data());
        if (corrected_[i]) rescale(block.data(), now, target, count);
        narrow(block.data(), 1.0, model + first, count);
    }
}

void ModelMix::clear() {
    received_.clear();
    std::ranges::fill(variances_, 0.0);
    weights_ = 0.0;
    oldest_age_ = 0;
}

void ModelMix::resume(const OwnState &own, double weights, std::uint64_t oldest_age) {
    received_.take_buffer();
    own.get("variances", variances_.data());
    weights_ = weights;
    oldest_age_ = oldest_age;
}

}  // namespace pccl::train
