// Changes the type of a parameter during a run. The Python package uses it for models that are cast; it is not part of the C API.
#pragma once

#include <string>

#include <pccl/train.h>

namespace pccl::train {

/// As pcclTrainerRelocate. A parameter also has elements of `type` from now on; a shared tensor keeps its type. The outer state
/// is float32, so it does not change, and other peers are not affected.
pcclResult_t relocate_and_retype(pcclTrainer_t *trainer, const std::string &name, void *data, pcclDataType_t type);

}  // namespace pccl::train
