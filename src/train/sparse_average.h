// The average of pcclMethodSparse: each peer sends only its largest values and keeps the rest for the next round.
//
// With the residual e, the contribution x and the decay b, a peer sends the largest values of b e + x, and the rest is the next
// residual. pcclSparseAllReduce merges them. Source: SparseLoCo (arXiv 2508.15706). The average of a peer that is alone is its
// contribution, and its residual does not change.
//
// After a loss, the average is repeated with either loss policy, because a sparse repair would also merge everything again.
//
// Guarantee: all members get the same bits. The residual changes only with an average that has succeeded.
#pragma once

#include <vector>

#include "train/averager.h"

namespace pccl::train {

class SparseAverage final : public Reducer {
public:
    /// `residual`: as many elements as a contribution; outlives this object.
    SparseAverage(Collectives &collectives, const pcclTrainerConfig_t &config, float *residual);
    Status attempt(const Contribution &c, Average &out) override;

private:
    void add_residual(Contribution &c);

    Collectives &collectives_;
    pcclSparseDescriptor_t descriptor_{};
    const float decay_;
    float *const residual_;
    std::vector<float> next_;  ///< the values to send, then the residual after this average
};

}  // namespace pccl::train
