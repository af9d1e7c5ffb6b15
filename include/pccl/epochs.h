/* Shared epochs: the members of a run train on each sample once in each epoch, so more machines finish sooner.
 *
 * A place numbers the samples of the run. With N samples, place p is sample p % N in the order of epoch p / N. All programs must
 * compute the same order from the epoch and from `seed` of the status. Example:
 *
 *     pcclTrainerShareEpochs(trainer, 60000, 10, 32, 1);
 *     pcclTrainerJoin(trainer);
 *     pcclTrainerGetStatus(trainer, &status);
 *     for (uint64_t epoch = status.inner_steps / 60000; epoch < 10; ++epoch) {
 *         uint64_t places[32];
 *         size_t count = 0;
 *         while (pcclTrainerTakeSamples(trainer, epoch, places, 32, &count, &status) == pcclSuccess && count != 0) {
 *             train_on(places, count, status.seed);
 *             pcclTrainerStep(trainer, &status);
 *         }
 *     }
 *     if (!(status.events & PCCL_TRAINER_LEFT)) pcclTrainerFinish(trainer, &status);
 *     if ((status.events & PCCL_TRAINER_LEFT) && !(status.events & PCCL_TRAINER_RUN_FINISHED)) return PCCL_EXIT_UNFINISHED;
 */
#ifndef PCCL_EPOCHS_H
#define PCCL_EPOCHS_H

#include <pccl/train.h>

#ifdef __cplusplus
extern "C" {
#endif

/** Makes a trainer of pcclMethodAutoDiLoCo share the epochs of its run. Call it before pcclTrainerLoad and pcclTrainerJoin.
 *
 * The run then counts samples in place of inner steps: in `inner_steps`, in pcclTrainerStartAt, and in its messages. Its length
 * is `samples` times `epochs`. A step has its samples as its weight, unless the program calls pcclTrainerAddWeight. Checkpoints
 * say which samples the model lacks; for that, pcclTrainerSave writes the format of an exact checkpoint.
 *
 * @param[in] samples  Of one epoch, below 2^40. A peer or a checkpoint with another number is refused.
 * @param[in] epochs   A greater number continues a finished run.
 * @param[in] batch    The samples of one of this peer's steps, or of its island's. Peers can differ in it.
 * @param[in] seed     The run takes the seed of one of its first peers, modulo 2^62.
 * @retval pcclInvalidArgument  A number is 0 or too large, or the trainer has another method.
 * @retval pcclInvalidUsage     The trainer has loaded a checkpoint, has joined, or shares epochs already. */
PCCL_EXPORT pcclResult_t pcclTrainerShareEpochs(pcclTrainer_t *trainer, uint64_t samples, uint64_t epochs, uint64_t batch,
                                                uint64_t seed);

/** Makes the run choose a factor for the learning rate, because each member makes only a part of one machine's steps.
 *
 * In each step, the program must multiply its rate by `lr_factor` of the last status, and raise Adam's beta1 to the power
 * `momentum_exponent`. SGD must keep its momentum, without which a high rate can be unstable.
 * Both numbers are 1 while the peer is alone, or while a member has not made this call. Does not communicate.
 *
 * @retval pcclInvalidUsage  The call is not between pcclTrainerShareEpochs and pcclTrainerJoin. */
PCCL_EXPORT pcclResult_t pcclTrainerScaleLearningRate(pcclTrainer_t *trainer);

/** Lets the run divide the program's gradient accumulation, so that the members together keep its batch and its number of
 * updates.
 *
 * `batch` of pcclTrainerShareEpochs is then the size of one small batch. The status of pcclTrainerTakeSamples has `accumulation`,
 * which changes only between steps. The program must divide each loss by that number, and must make its step after that many
 * batches, or when pcclTrainerPeekSamples has no more. A lone peer gets `batches`. Does not communicate.
 *
 * A program that clips must use an estimate of the whole step's norm (docs/internals/auto-diloco.md), or rare samples lose
 * weight.
 *
 * @param[in] batches  The small batches of a step on one machine, from 1 to 65535.
 * @retval pcclInvalidUsage  The call is not between pcclTrainerScaleLearningRate and pcclTrainerJoin, or is the second one. */
PCCL_EXPORT pcclResult_t pcclTrainerDivideAccumulation(pcclTrainer_t *trainer, uint64_t batches);

/** Reports the time that the optimizer's step takes, so that the run divides the accumulation only as far as that pays.
 *
 * Call it whenever the program has measured that time. It is 0 until then. Does not communicate. */
PCCL_EXPORT pcclResult_t pcclTrainerSetUpdateTime(pcclTrainer_t *trainer, double seconds);

/** Gives the program samples for its next pcclTrainerStep. A program that accumulates gradients calls it for each batch.
 *
 * If this peer has no samples left, the call blocks until it gets more or the epoch ends, and can change the parameters. All
 * processes of an island make the same calls, get the same places, and divide them. Fails as pcclTrainerStep does.
 *
 * @param[in]  epoch      The epoch that the program is in, from 0.
 * @param[out] places     Room for `most` places. Near the end of an epoch there can be fewer.
 * @param[out] count_out  0: the epoch has ended, and the parameters are the run's model; or this peer has left the run
 * (PCCL_TRAINER_LEFT).
 * @param[out] status     NULL if not wanted. */
PCCL_EXPORT pcclResult_t pcclTrainerTakeSamples(pcclTrainer_t *trainer, uint64_t epoch, uint64_t *places, size_t most,
                                                size_t *count_out, pcclTrainerStatus_t *status);

/** Returns the places that pcclTrainerTakeSamples will probably give next, for prefetching. A peer has those of at least 100
 * steps, except near the end of an epoch, where it can also return some to a faster one. Does not communicate. */
PCCL_EXPORT pcclResult_t pcclTrainerPeekSamples(const pcclTrainer_t *trainer, uint64_t epoch, uint64_t *places, size_t most,
                                                size_t *count_out);

/** Gives the program the next shard of a stream, such as a file. The shard of its last call then counts as read.
 *
 * No two members get the same shard in one pass over the stream. The shards of a lost member are given out again, and checkpoints
 * keep which ones are done. The run still counts its steps through pcclTrainerShareEpochs and pcclTrainerTakeSamples, whose
 * places the program ignores. Ask for a shard before you take the samples of a step.
 *
 * The call blocks while other members read the last shards of the pass, and can change the parameters. All processes of an island
 * make the same calls, and get the same shards. Fails as pcclTrainerStep does.
 *
 * @param[in]  shards     The number of shards. All members must pass the same number.
 * @param[out] place_out  The program must read shard `*place_out % shards`, in pass `*place_out / shards`. UINT64_MAX: the run
 * has ended, or this peer has left it.
 * @param[out] status     NULL if not wanted.
 * @retval pcclInvalidArgument  `shards` is 0 or above 2^40 - 1, or the run has another number. */
PCCL_EXPORT pcclResult_t pcclTrainerTakeShard(pcclTrainer_t *trainer, uint64_t shards, uint64_t *place_out,
                                              pcclTrainerStatus_t *status);

#ifdef __cplusplus
}
#endif

#endif
