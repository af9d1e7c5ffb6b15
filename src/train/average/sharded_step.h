// An outer step in which each peer computes its shard: reduce-scatter of pseudo-gradients, the optimizer's step on the peer's
// shard, all-gather of the new parameters. Each peer keeps the momentum of its own shard only.
//
// Guarantee: all members take the step or none does, and all get the same new parameters, which are those that one peer would
// compute from the same average. The momentum is divided again when the membership changes. The part that a lost peer held
// becomes zero at all members. Every decision depends on an operation that ends the same way at all members. If the average or
// the new state of any shard is not finite, no member takes the step. Runs on the averager's thread.
#pragma once

#include <cstdint>
#include <vector>

#include "base/result.h"
#include "train/average/averager.h"
#include "train/compute/outer_rule.h"
#include "train/run/collectives.h"
#include "train/state/frozen.h"
#include "train/state/own_state.h"

namespace pccl::train {

class ShardedStep final : public Reducer {
public:
    /// The arguments must outlive it. `parameters` are read during a step.
    ShardedStep(Collectives &collectives, const OuterRule &rule, const float *parameters)
        : collectives_(collectives), rule_(rule), parameters_(parameters) {}

    /// This peer is out of the run: its shard of the momentum is discarded.
    void forget() {
        divided_ = false;
        momentum_.clear();
    }

    /// This peer's shard of the momentum in an exact checkpoint. None of these may be called during a step.
    void keep(OwnState &own) const;
    bool fits(const OwnState &own, std::size_t count) const;
    Status resume(const OwnState &own);

    /// Parameters have thawed. The next step divides the momentum again. Must not be called during a step.
    void regrow(const Growth &growth, const float *parameters);

    /// Sets the factors of the next step, for contributions without a plan. Must not be called during a step.
    void set_factors(const StepFactors &factors) { factors_ = factors; }

    /// `c.recv` gets the parameters after the step.
    Status attempt(const Contribution &c, Average &out) override;

private:
    Status agree(const Contribution &c, const pcclShard_t &shard, bool &divide, Average &out);
    Status redivide_momentum(const Contribution &c, const pcclShard_t &shard, Average &out);

    Status plan(const Contribution &c, const pcclShard_t &shard, bool alone, Average &out);
    Status divide_by_holders(const Contribution &c, Average &out);
    std::uint64_t overflow_word(const pcclShard_t &shard) const;

    Collectives &collectives_;
    const OuterRule &rule_;
    const float *parameters_;
    StepFactors factors_;
    bool divided_ = false;  ///< `momentum_` belongs to `shard_`
    bool resumed_ = false;  ///< `momentum_` of a member comes from a checkpoint, which another member can have loaded too
    pcclShard_t shard_{};
    std::vector<float> momentum_, next_momentum_, gradient_, next_;
};

}  // namespace pccl::train
