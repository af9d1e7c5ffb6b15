// Calls of a trainer that only the Python package makes. They are not part of the C API.
#pragma once

#include <functional>

#include <pccl/train.h>

#include "train/program/handover.h"
#include "train/trainer/trainer.h"

namespace pccl::train {

/// Creates a trainer like pcclCreateTrainer, with further frozen parameters that the program can begin to train later.
pcclResult_t create_trainer(const pcclTrainerConfig_t *config, pcclComm_t *comm, const pcclTensorInfo_t *parameters, size_t count,
                            FrozenParameters frozen, pcclTrainer_t **trainer_out);

/// Runs `call` on the trainer, with the checks and the error handling of a function of the C API.
pcclResult_t call_trainer(pcclTrainer_t *trainer, const std::function<Status(Trainer &)> &call);

/// Returns the trainer's Life, which has its phase. It does not wait for a round that is being made in the background.
const Life &life_of(const pcclTrainer_t *trainer);

/// Calls hand_over_state() with the collectives of a communicator.
pcclResult_t hand_over(pcclComm_t *comm, Holding &holding, std::uint64_t rank, const HandoverHooks &program);

/// As pcclTrainerFinish, but discards the inner steps since the last outer step.
pcclResult_t finish_without_last_round(pcclTrainer_t *trainer, pcclTrainerStatus_t *status);

/// Tells the master that the program has come to its end, as pcclTrainerFinish does. Does not block.
pcclResult_t note_finished(pcclTrainer_t *trainer);

}  // namespace pccl::train
