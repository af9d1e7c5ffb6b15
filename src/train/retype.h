// Calls of a trainer that only the Python package makes. They are not part of the C API.
#pragma once

#include <string>

#include <pccl/train.h>

namespace pccl::train {

/// As pcclTrainerRelocate, for a model that is cast. A parameter has elements of `type` from now on; a shared tensor keeps its
/// type. The outer state is float32, so it does not change, and other peers are not affected.
pcclResult_t relocate_and_retype(pcclTrainer_t *trainer, const std::string &name, void *data, pcclDataType_t type);

/// Tells the master that the program has come to its end, as pcclTrainerFinish does. Does not block.
pcclResult_t note_finished(pcclTrainer_t *trainer);

}  // namespace pccl::train
