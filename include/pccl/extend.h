/* For layers on top of the library, such as language bindings. They report errors and warnings in the same places as the library.
 */
#ifndef PCCL_EXTEND_H
#define PCCL_EXTEND_H

#include <pccl/exchange.h>
#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** Sets the text that pcclGetLastError returns on the calling thread. Does not need pcclInit.
 * @param[in] words  Copied. NULL sets "". */
PCCL_EXPORT void pcclSetLastError(const char *words);

/** Returns a number for the cause of the failure that pcclGetLastError describes, or 0 if the library has none for it. The
 * numbers are private to the bindings of the same release, and can change. Does not need pcclInit. */
PCCL_EXPORT uint32_t pcclGetLastErrorReason(void);

/** Writes a warning to the library's log. Thread-safe.
 * @param[in] words  Copied. NULL does nothing. */
PCCL_EXPORT void pcclLogWarning(const char *words);

/** Sends the log to a function instead of standard error. Does not need pcclInit. Thread-safe; returns when no call of the old
 * function is in progress.
 *
 * @param[in] receive  Called by the thread that logs, which can be one of the library, for messages of the level in
 * PCCL_LOG_LEVEL and above. `level`: 10 debug, 20 info, 30 warning, 40 error, 50 fatal, as in Python's logging. `text` is valid
 *                     during the call. It must return soon, and must not call the library. NULL: standard error again.
 * @param[in] context  Passed to `receive`. */
PCCL_EXPORT void pcclSetLogReceiver(void (*receive)(int level, const char *text, void *context), void *context);

/** Sets a function that the library calls when a GPU has no memory for it. The library then tries once more. Does not need
 * pcclInit. Thread-safe.
 *
 * @param[in] hook     Frees what a framework has cached. Called by the thread that launches an operation, which can be that of a
 *                     trainer. It must not call the library. NULL: none.
 * @param[in] context  Passed to `hook`; must stay valid while any communicator or trainer exists. */
PCCL_EXPORT void pcclSetDeviceMemoryHook(void (*hook)(void *context), void *context);

/** Calls the hook that pcclSetWaitHook set for the calling thread. Does nothing if there is none. A layer that blocks in its own
 * code calls this about 20 times a second while it blocks. */
PCCL_EXPORT void pcclPollWaitHook(void);

/** Like pcclAwaitPost, but a failure does not let the program send with that tag again. Use it if the program may never see the
 * outcome, for example because it has dropped its handle. */
PCCL_EXPORT pcclResult_t pcclCollectPost(const pcclPostOp_t *post, uint32_t timeout_ms);

/* The rest is for the backend of torch.distributed of the same release. Other programs must not use it. */

/** Calls `ended` once, as soon as the message has a final outcome. Call this at most once for a handle.
 * @param[in] ended  Runs on any thread, which can be the calling one. It must return soon, and must not call the library. */
PCCL_EXPORT pcclResult_t pcclWatchPost(const pcclPostOp_t *post, void (*ended)(void *context), void *context);

/** Does for a receive what pcclWatchPost does for a message. From now on, pcclAbort ends the receive. */
PCCL_EXPORT pcclResult_t pcclWatchRecv(const pcclRecvOp_t *recv, void (*ended)(void *context), void *context);

/** Withdraws all messages of pcclSendAsync that have no outcome yet. Each fails, unless its receiver has it already. */
PCCL_EXPORT pcclResult_t pcclWithdrawSends(const pcclComm_t *communicator);

#define PCCL_HANDLE_BYTES 32

/** The place of a process in a process group. */
typedef struct pcclSeat_t {
    uint32_t rank;                  /**< in the group */
    uint32_t size;                  /**< the number of ranks */
    uint32_t global_rank;           /**< in the job, for the texts of errors */
    uint32_t silence_ms;            /**< the master removes this rank when it has been silent for this time */
    char handle[PCCL_HANDLE_BYTES]; /**< names the process */
} pcclSeat_t;

/** A member of a process group. */
typedef struct pcclRank_t {
    pcclPeerId_t id;                /**< of its peer */
    char handle[PCCL_HANDLE_BYTES]; /**< as in its seat */
    char name[96];                  /**< "rank 2 (host a)", with a NUL */
} pcclRank_t;

/** Takes the place of pcclConnect. Blocks until `seat->size` peers of the communicator's peer group have made this call, and
 * gives their shards the order of their ranks. The group gets no further members. While it has all of them, a collective is
 * repeated after a broken connection. A master serves any number of such groups, and then no other peers.
 *
 * @param[in]  gives_up        Called about 20 times a second with `context`. True: the call fails.
 * @param[out] ranks_out       Room for `seat->size` members, by rank.
 * @param[out] membership_out  For pcclReduceOptions_t::membership. */
PCCL_EXPORT pcclResult_t pcclJoinProcessGroup(pcclComm_t *comm, const pcclSeat_t *seat, bool (*gives_up)(void *context),
                                              void *context, pcclRank_t *ranks_out, uint64_t *membership_out);

/** Returns whether a process group has lost its master or a rank. A rank that has left in order is not lost. */
PCCL_EXPORT bool pcclHasLostRank(const pcclComm_t *comm);

/** Returns the text of an error of a process group, with ranks and hosts in place of peers. It replaces pcclGetLastError.
 *
 * @param[in] call        As PyTorch names it.
 * @param[in] reason      From pcclGetLastError. NULL: the call was aborted at its timeout. The function then waits up to a second
 *                        for the master to name the ranks that have not made the call.
 * @param[in] timeout_ms  For the text. */
PCCL_EXPORT const char *pcclExplainFailure(const pcclComm_t *comm, const char *call, const char *reason, uint64_t timeout_ms);

/** Runs the master of a job's process groups, with a relay, on the highest free port from 49172 down. Writes a NUL and a line to
 * standard output: the port, a space and the join string. Returns when standard input has ended and no peer is left. Does not
 * need pcclInit.
 *
 * The process must do nothing else. It ignores the signals that are sent to a whole job, such as SIGTERM, and it closes standard
 * error when standard input has ended. */
PCCL_EXPORT pcclResult_t pcclServeProcessGroups(void);

#ifdef __cplusplus
}
#endif

#endif
