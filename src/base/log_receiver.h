// Sends the log to a function of the program instead of standard error. Thread-safe.
#pragma once

#include "base/log.h"

namespace pccl {

/// `level`: 10 debug, 20 info, 30 warning, 40 error, 50 fatal, as in Python's logging. `text` ends with a NUL and is valid during
/// the call. Called by the thread that logs, for messages that log_enabled() admits. Must not log, and must not call the library.
using LogReceiver = void (*)(int level, const char *text, void *context);

/// Null: standard error again. Returns when no call of the old receiver is in progress.
void set_log_receiver(LogReceiver receive, void *context);

/// For the process of a master: standard error no longer blocks the threads that log (log_queue.h).
void log_in_background();

}  // namespace pccl
