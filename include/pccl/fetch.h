/* Fetches shared state before the admission, for programs with their own loop. Trainers (pccl/train.h) do this by themselves.
 *
 * The members continue while a newcomer receives their tensors. The first pcclSynchronizeSharedState then sends only the parts,
 * of 1 MiB each, that have changed since. That pays for large tensors that change little: frozen layers, embeddings, data.
 *
 *     pcclConnectAndFetch(communicator, &state, NULL);   // in place of pcclConnect
 *     pcclSynchronizeSharedState(communicator, &state, PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR, NULL);
 *     pcclOfferSharedState(communicator, &state);        // for later newcomers
 *
 * Fetched bytes are only a guess: always synchronize before you use the tensors. */
#ifndef PCCL_FETCH_H
#define PCCL_FETCH_H

#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** Lets newcomers fetch these tensors from this member, until the next call or the end of the communicator.
 *
 * A thread of the library reads the tensors whenever a newcomer asks. The program may change them at any time, but must call this
 * again before it moves or frees one. Operations of this peer have priority: while one is in flight, each newcomer gets 256 KiB
 * per second. Does not communicate. Not thread-safe for one communicator. While a trainer with a large state trains on the
 * communicator, newcomers are served by that trainer instead.
 *
 * @param[in] shared_state  The descriptions are copied; the revision is ignored. NULL withdraws the offer. */
PCCL_EXPORT pcclResult_t pcclOfferSharedState(const pcclComm_t *communicator, const pcclSharedState_t *shared_state);

/** As pcclConnect, but first overwrites the tensors with those that the members offer. Blocks.
 *
 * The members do not see this peer in pcclArePeersPending until it has fetched everything. If no member offers tensors of the
 * same names and sizes, nothing is fetched. pcclGetProgress and the status of the run show the progress.
 *
 * @param[in]  shared_state  Its tensors can be partly overwritten after a failure. The revision is ignored.
 * @param[out] info          The bytes that were fetched. NULL if not wanted.
 * @retval pcclNoSharedStateAvailable  All members that offered the tensors left during the transfer. This peer is connected, and
 * a tensor is partly overwritten: initialize the tensors. Other codes are those of pcclConnect. */
PCCL_EXPORT pcclResult_t pcclConnectAndFetch(pcclComm_t *communicator, const pcclSharedState_t *shared_state,
                                             pcclSharedStateSyncInfo_t *info);

#ifdef __cplusplus
}
#endif

#endif
