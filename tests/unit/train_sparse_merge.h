// Sparse all-reduces for worlds without a network, computed from the inputs of all members with the library's own packing.
#pragma once

#include <span>
#include <vector>

#include <pccl/sparse.h>

#include "kernel/sparse.h"
#include "peer/ops/sparse_input.h"

namespace pccl::train {

/// The contribution of a member. `values` is null if it sends nothing.
inline peer::SparseInput sparse_input(const pcclSparseDescriptor_t &what, const float *values, float *residual = nullptr) {
    return {static_cast<op::SparseValues>(what.values), {values, nullptr, 0, residual}, what.count, what.keep};
}

/// The result that every member receives, merged in the order of `values`.
inline std::vector<float> sparse_merged(const pcclSparseDescriptor_t &what, const std::vector<const float *> &values) {
    std::vector<peer::SparseInput> inputs;
    for (const float *of_member : values)
        inputs.push_back(sparse_input(what, of_member));
    std::vector<std::span<const std::byte>> contributions;
    for (const auto &input : inputs)
        contributions.push_back(input.packed(0, input.chunks()));
    const op::SparseFormat format{static_cast<op::SparseValues>(what.values), static_cast<op::SparseMerge>(what.merge)};
    std::vector<std::byte> packed;
    std::vector<float> result(what.count);
    if (kernel::merge_sparse(format, contributions, what.count, packed) != values.size() ||
        !kernel::expand_sparse(op::result_format(format.values), packed, what.count, result.data()))
        result.clear();
    return result;
}

}  // namespace pccl::train
