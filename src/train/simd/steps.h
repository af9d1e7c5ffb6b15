// The passes that AutoDiLoCo makes over parameters in host memory. Each reads and writes every buffer once.
//
// The guarantees are those of vector.h. A *step* is `base`, rounded to the type, minus the parameter. The functions return the
// first element whose step is not finite, or `count`. Their outputs are undefined unless all are finite.
#pragma once

#include <cstddef>

#include <pccl/pccl.h>

namespace pccl::train {

/// Writes the steps (`base` minus the parameters) to `out`, and then sets `base` to the parameters.
std::size_t take_steps(pcclDataType_t type, const void *parameters, float *base, float *out, std::size_t count);
/// Sets the parameters to `state` minus the steps (`base` minus the parameters), and then sets `base` to `state`.
std::size_t rebase(pcclDataType_t type, void *parameters, float *base, const float *state, std::size_t count);
/// Subtracts `correction` from the parameters.
void correct(pcclDataType_t type, void *parameters, const float *correction, std::size_t count);

}  // namespace pccl::train
