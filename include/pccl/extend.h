/* For layers on top of the library, such as language bindings. They report errors and warnings in the same places as the library.
 */
#ifndef PCCL_EXTEND_H
#define PCCL_EXTEND_H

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

#ifdef __cplusplus
}
#endif

#endif
