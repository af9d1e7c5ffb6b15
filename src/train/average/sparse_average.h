// The average of pcclMethodSparse: each peer sends only its largest values and keeps the rest for the next round.
//
// With the residual e, the contribution x and the decay b, a peer sends the largest values of b e + x, and the rest is the next
// residual. pcclSparseAllReduce merges them. Source: SparseLoCo (arXiv 2508.15706). The average of a peer that is alone is its
// contribution, and its residual does not change.
//
// After a loss, the average is repeated with either loss policy, because a sparse repair would also merge everything again.
//
// Guarantee: all members get the same bits. The contribution's `residual` is only read; after an average that has succeeded,
// `next_residual` is the one for the next round, or AverageStreams::commit_residual() computes it.
#pragma once

#include "train/average/averager.h"

namespace pccl::train {

class SparseAverage final : public Reducer {
public:
    SparseAverage(Collectives &collectives, Arithmetic &arithmetic, const pcclTrainerConfig_t &config,
                  AverageStreams *streams = nullptr);
    Status attempt(const Contribution &c, Average &out) override;

private:
    void add_residual(Contribution &c);

    Collectives &collectives_;
    Arithmetic &arithmetic_;
    pcclSparseDescriptor_t descriptor_{};
    const float decay_;
    AverageStreams *const streams_;  ///< NULL: the operation reads and writes whole buffers
};

}  // namespace pccl::train
