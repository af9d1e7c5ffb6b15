// The definition of the model that peers train, line by line, so that a refusal can name the first tensor that differs and both
// values.
//
// Each line is sent as the name of a tensor of the shared state. The master compares these names by position and quotes both
// names to a peer that it removes. Pure.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include <pccl/pccl.h>

#include "base/result.h"
#include "train/state/layout.h"

namespace pccl::train {

/// A line for each parameter: name, number of elements, and the type of its outer parameters. The parameter's own type is not
/// compared, because peers exchange only float32.
std::vector<std::string> lines_of(const std::vector<Parameter> &parameters);

/// The tensor names that represent a definition in the shared state: one for each line, then a last one that holds a hash of
/// names and sizes of the parameters. Long lines are cut, and lines beyond a limit are left out; the hash covers both.
std::vector<std::string> definition_names(const std::vector<std::string> &lines, const std::vector<Parameter> &parameters);

/// The reason why the master removed this peer, with both values of the line that differs. Returns `refusal` if its cause
/// is another. `mine` is the shared state that this peer offered.
Error explain_refusal(const Error &refusal, const std::vector<pcclTensorInfo_t> &mine);

}  // namespace pccl::train
