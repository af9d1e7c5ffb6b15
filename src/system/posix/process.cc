// See process.h.
#include "system/process.h"

#include <atomic>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <system_error>

#include <fcntl.h>
#include <pthread.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <unistd.h>

#include "system/native.h"

namespace pccl::sys {

namespace {

class BlockedSignals {
public:
    explicit BlockedSignals(const sigset_t &signals) { pthread_sigmask(SIG_BLOCK, &signals, &before_); }
    ~BlockedSignals() { pthread_sigmask(SIG_SETMASK, &before_, nullptr); }
    BlockedSignals(const BlockedSignals &) = delete;
    BlockedSignals &operator=(const BlockedSignals &) = delete;

private:
    sigset_t before_{};
};

bool is_pending(int number) {
    sigset_t pending;
    return sigpending(&pending) == 0 && sigismember(&pending, number) == 1;
}

struct LeaveSignal {
    static inline std::atomic<pid_t> watcher{0}, signalled{0};
    static inline const char *request_file = nullptr;

    /// A launcher that passes a job's signal on can be faster than the process that writes the file.
    static bool is_requested() {
        const int error = errno;
        int looks_left = request_file ? 50 : 0;
        for (const timespec pause{0, 20'000'000}; looks_left > 0 && ::access(request_file, F_OK) != 0; --looks_left)
            ::nanosleep(&pause, nullptr);
        errno = error;
        return looks_left > 0;
    }

    static void handle(int number, siginfo_t *info, void * /*context*/) {
        const pid_t self = ::getpid(), sender = info->si_pid;  // 0: from outside a container
        if (self == watcher && (sender == 0 || (sender != self && (sender != ::getppid() || is_requested())))) {
            signalled = self;
            return;
        }
        static_cast<void>(std::signal(number, SIG_DFL));
        static_cast<void>(std::raise(number));
    }
};

sigset_t requests;

}  // namespace

int errno_of(int uv_error) { return -uv_error; }
std::string error_text(int error) { return std::system_category().message(error); }

std::size_t raise_file_limit() {
    rlimit limit{};
    if (::getrlimit(RLIMIT_NOFILE, &limit) != 0) return 1024;
    if (limit.rlim_cur < limit.rlim_max) {
        rlimit raised = limit;
        raised.rlim_cur = limit.rlim_max;
        if (::setrlimit(RLIMIT_NOFILE, &raised) == 0) limit = raised;
        raised.rlim_cur = 10240;  // OPEN_MAX of macOS, which refuses an infinite limit
        if (limit.rlim_cur < raised.rlim_cur && ::setrlimit(RLIMIT_NOFILE, &raised) == 0) limit = raised;
    }
    return static_cast<std::size_t>(limit.rlim_cur);
}

std::tm utc_time(std::time_t time) {
    std::tm parts{};
    ::gmtime_r(&time, &parts);
    return parts;
}

std::tm local_time(std::time_t time) {
    std::tm parts{};
    ::localtime_r(&time, &parts);
    return parts;
}

void write_to_stderr(std::string_view line) {
#ifdef __APPLE__  // it raises SIGPIPE in any thread of the process
    const int was_quiet = ::fcntl(STDERR_FILENO, F_GETNOSIGPIPE);
    ::fcntl(STDERR_FILENO, F_SETNOSIGPIPE, 1);
#else
    sigset_t pipe;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    const bool was_pending = is_pending(SIGPIPE);
    const BlockedSignals blocked(pipe);
#endif
    while (!line.empty()) {
        const ssize_t written = ::write(STDERR_FILENO, line.data(), line.size());
        if (written < 0 && errno == EINTR) continue;
        if (written <= 0) break;
        line.remove_prefix(static_cast<std::size_t>(written));
    }
#ifdef __APPLE__
    ::fcntl(STDERR_FILENO, F_SETNOSIGPIPE, was_quiet);
#else
    const timespec now{};
    while (!was_pending && sigtimedwait(&pipe, nullptr, &now) == -1 && errno == EINTR) {
    }
#endif
}

bool is_terminal(int stream) { return ::isatty(stream) != 0; }

std::size_t terminal_columns() {
    winsize size{};
    return ::ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 ? size.ws_col : 0;
}

void name_thread(const char *name) {
#ifdef __APPLE__
    pthread_setname_np(name);
#else
    pthread_setname_np(pthread_self(), name);
#endif
}

Duration thread_time() {
    timespec time{};
    if (::clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time) != 0) return monotonic_now().since_origin;
    return std::chrono::duration_cast<Duration>(std::chrono::seconds(time.tv_sec) + std::chrono::nanoseconds(time.tv_nsec));
}

void without_signals(const std::function<void()> &body) {
    sigset_t all;
    sigfillset(&all);
    const BlockedSignals blocked(all);
    body();
}

bool allow_cancelling(bool allowed) {
    int before = PTHREAD_CANCEL_ENABLE;
    pthread_setcancelstate(allowed ? PTHREAD_CANCEL_ENABLE : PTHREAD_CANCEL_DISABLE, &before);
    return before == PTHREAD_CANCEL_ENABLE;
}

void ignore_signals_of_job() {
    for (const int number : {SIGHUP, SIGINT, SIGPIPE, SIGTERM, SIGUSR1, SIGUSR2})
        static_cast<void>(std::signal(number, SIG_IGN));
}

void release_standard_error() {
    const int null = ::open("/dev/null", O_WRONLY | O_CLOEXEC);
    if (null < 0) return;
    ::dup2(null, STDERR_FILENO);
    ::close(null);
}

void on_user_signal(void (*handler)(int)) {
    struct sigaction action {};
    action.sa_handler = handler;
    action.sa_flags = SA_RESTART;
    ::sigaction(SIGUSR1, &action, nullptr);
}

void watch_termination(const char *request_file) {
    if (LeaveSignal::watcher.exchange(::getpid()) != 0) return;
    LeaveSignal::request_file = ::strdup(request_file);  // a signal can come while the process ends
    struct sigaction action {};
    if (::sigaction(SIGTERM, nullptr, &action) != 0 || action.sa_handler != SIG_DFL) return;
    action.sa_sigaction = LeaveSignal::handle;
    action.sa_flags = SA_RESTART | SA_SIGINFO;
    ::sigaction(SIGTERM, &action, nullptr);
}

void accept_termination_only_from(int owner) {
    static std::atomic<pid_t> accepted;
    accepted = owner;
    struct sigaction action {};
    action.sa_sigaction = [](int, siginfo_t *info, void *) {
        if (info->si_pid == accepted || info->si_pid == ::getpid()) ::_exit(0);
    };
    action.sa_flags = SA_RESTART | SA_SIGINFO;
    ::sigaction(SIGTERM, &action, nullptr);
}

bool termination_was_requested() { return LeaveSignal::signalled == ::getpid(); }

void take_requests(bool with_reload) {
    sigemptyset(&requests);
    sigaddset(&requests, SIGINT);
    sigaddset(&requests, SIGTERM);
    if (with_reload) sigaddset(&requests, SIGHUP);
    sigprocmask(SIG_BLOCK, &requests, nullptr);
    std::signal(SIGPIPE, SIG_IGN);
}

Request next_request(bool waits) {
    for (const int number : {SIGINT, SIGTERM, SIGHUP})
        waits = waits || (sigismember(&requests, number) == 1 && is_pending(number));
    int number = 0;
    if (!waits || sigwait(&requests, &number) != 0) return Request::none;
    return number == SIGINT ? Request::interrupt : number == SIGHUP ? Request::reload : Request::terminate;
}

}  // namespace pccl::sys
