// This process, its threads and its signals. Any thread.
#pragma once

#include <cstdint>
#include <cstdlib>
#include <ctime>
#include <functional>
#include <string>
#include <string_view>

#include "base/time.h"
#include "system/types.h"

namespace pccl::sys {

int process_id();
std::string host_name();
/// A text that is equal for the processes that share their loopback interface.
std::string network_identity();
/// In UTF-8. Null: not set.
#ifdef _WIN32
const char *getenv(const char *name);
#else
using std::getenv;
#endif
void setenv(const char *name, const char *value);
/// The text of an errno, for example "Connection reset by peer".
std::string error_text(int error);
/// Ends the process if the system has no source of secrets.
void fill_randomly(void *bytes, std::size_t count);
/// Raises the soft limit of open files to the hard one. Returns the resulting limit.
std::size_t raise_file_limit();
std::tm utc_time(std::time_t time);
std::tm local_time(std::time_t time);

/// Lines that cannot be written are lost, without a signal.
void write_to_stderr(std::string_view line);
/// For the standard streams 0 to 2. An output terminal understands ANSI's escape codes afterwards.
bool is_terminal(int stream);
/// 0: standard output is no terminal.
std::size_t terminal_columns();

/// The cores on which this process may run.
std::size_t allowed_cores();
/// Lets the calling thread run on all of them.
void unbind_thread();
void name_thread(const char *name);
/// The processor time of the calling thread, where the system counts it finely. Otherwise the time that has passed.
Duration thread_time();
/// The processor time of all threads.
Duration process_time();
/// Threads that `body` starts take no signal.
void without_signals(const std::function<void()> &body);
/// Returns the state before.
bool allow_cancelling(bool allowed);

/// Ignores the signals that a scheduler or a shutdown sends to every process of a job, and SIGPIPE.
void ignore_signals_of_job();
/// Replaces standard error by the null device, so that the reader of that pipe sees its end.
void release_standard_error();

/// Calls `handler` at SIGUSR1, where there is one.
void on_user_signal(void (*handler)(int));
/// From now on, a SIGTERM from another process is only noted, unless the program handles that signal. One from the parent
/// still ends the process, unless `request_file` exists within a second.
void watch_termination(const char *request_file);
/// For a helper process: a SIGTERM from `owner` or itself ends it with status 0, and any other is ignored.
void accept_termination_only_from(int owner);
bool termination_was_requested();

/// For the main thread of a service. Must precede all other threads. A closed output no longer ends the process.
void take_requests(bool with_reload);
enum class Request { none, interrupt, terminate, reload };
Request next_request(bool waits);

}  // namespace pccl::sys
