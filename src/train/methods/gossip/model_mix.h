// The models that a gossip peer has received since its last merge, and their mix into its own. Pure.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include <pccl/train.h>

#include "train/methods/gossip/model_sum.h"
#include "train/state/outer_state.h"

namespace pccl::train {

/// Whether `name` matches one of `patterns`: names separated by commas. A '*' at the start or end of a pattern matches any
/// characters.
bool is_named(const std::string &name, const std::string &patterns);

class ModelMix {
public:
    /// `config` must outlive this object. The variance of the parameters that `uncorrected` names is not restored.
    ModelMix(const pcclTrainerConfig_t &config, std::string uncorrected)
        : config_(config), uncorrected_(std::move(uncorrected)) {}

    /// Must precede the other calls, and follow each thaw. The sum uses the state's buffer.
    void fit_to(const std::vector<Parameter> &parameters, OuterState &state);
    /// Adds a model of this age in inner steps. `variances` has the variance of each of its parameters.
    void add(std::shared_ptr<const float> model, std::uint64_t age, const std::vector<double> &variances);
    /// Mixes the received models into one tensor of `parameters`. `own` is the weight of this peer's model, whose values are
    /// ignored unless it `is_finite`.
    void mix_tensor(float *parameters, const Segment &segment, double own, bool is_finite) const;
    void clear();
    /// Forgets the models, and keeps their weights and variances.
    void clear_sum() { received_.clear(); }

    /// Returns the sum of the weights of the received models.
    double weights() const { return weights_; }
    std::uint64_t oldest_age() const { return oldest_age_; }

    // These functions serve exact checkpoints.

    const ModelSum &sum() const { return received_; }
    const std::vector<double> &variances() const { return variances_; }
    /// Continues with the variances of `own`. The state's buffer must hold the sum.
    void resume(const OwnState &own, double weights, std::uint64_t oldest_age);

private:
    const pcclTrainerConfig_t &config_;
    const std::string uncorrected_;
    /// Whether the variance is restored, by parameter.
    std::vector<bool> corrected_;
    ModelSum received_;
    double weights_ = 0.0;
    std::uint64_t oldest_age_ = 0;
    /// The weighted sums of the variances of the received models, by parameter.
    std::vector<double> variances_;
};

}  // namespace pccl::train
