// See train/average/sparse_average.h.
#include "train/average/sparse_average.h"

#include "train/average/average_streams.h"
#include "train/settings/method_table.h"

namespace pccl::train {
namespace {

pcclSparseValues_t values_of(std::uint32_t bits) {
    return bits == 2 ? pcclSparse2Bits : bits == 4 ? pcclSparse4Bits : bits == 16 ? pcclSparseFloat16 : pcclSparseFloat;
}

}  // namespace

/// The mean of all is over the peers that contribute, whose number the summary of the contributions gives.
SparseAverage::SparseAverage(Collectives &collectives, Arithmetic &arithmetic, const pcclTrainerConfig_t &config,
                             AverageStreams *streams)
    : collectives_(collectives), arithmetic_(arithmetic),
      decay_(traits_of(config).merge == Merge::keep_unsent ? 0.0F : config.error_decay), streams_(streams) {
    descriptor_.keep = config.sparse_keep;
    descriptor_.values = values_of(config.sparse_bits);
    descriptor_.merge = config.sparse_mean == pcclMeanOfSenders ? pcclSparseMeanOfSenders : pcclSparseSum;
}

/// Computes the same values in each attempt, because the residual and the contribution are unchanged. With a sum that is not
/// finite, this peer is left out as if its contribution was not finite.
void SparseAverage::add_residual(Contribution &c) {
    if (streams_) {
        streams_->prepare(c, decay_);
        if (!c.missing()) c.not_finite = streams_->first_not_finite();
        return streams_->prepare(c, decay_);
    }
    if (c.missing()) return;
    arithmetic_.copy(c.residual, c.next_residual, c.count);
    arithmetic_.multiply(c.next_residual, decay_, c.count);
    arithmetic_.add(c.next_residual, c.send, c.count);
    const std::size_t first = arithmetic_.first_not_finite(c.next_residual, c.count);
    if (first != c.count) c.not_finite = first;
}

Status SparseAverage::attempt(const Contribution &given, Average &out) {
    Contribution c = given;
    const bool was_alone = collectives_.world() == 1;
    c.result->reset(c.recv, c.count);
    add_residual(c);
    PCCL_TRY(arithmetic_.wait());
    descriptor_.count = c.count;
    descriptor_.tag = c.tag;
    ContributionSummary summary(c, collectives_.self());
    OperationBatch ops(collectives_);
    float *const values = c.missing() ? nullptr : c.next_residual;
    ops.add({values, c.recv, describe_reduce(c.count, pcclSum, c.tag, pcclFloat), false, CollectiveOp::Kind::sparse_all_reduce,
             nullptr, &descriptor_, values, nullptr, streams_});
    summary.add_to(ops, c.tag + 1);
    const auto members = summary.run(ops, out);
    if (!members) return members.error();
    if (out.nothing) return {};
    if (!streams_ && (*members == 1 || c.missing())) arithmetic_.copy(c.residual, c.next_residual, c.count);
    if (*members == 1) {
        keep_own_contribution(c, c.count, was_alone, arithmetic_, streams_);
        return {};
    }
    if (descriptor_.merge == pcclSparseSum) c.result->divide(arithmetic_, static_cast<float>(out.counted));
    const std::size_t overflow = c.result->first_not_finite(arithmetic_);
    if (overflow != c.count) {
        out.overflow = overflow;
        out.nothing = true;
    }
    return {};
}

}  // namespace pccl::train
