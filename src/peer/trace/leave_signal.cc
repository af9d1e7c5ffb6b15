// See leave_signal.h.
#include "peer/trace/leave_signal.h"

#include <atomic>
#include <csignal>

#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include "base/fd.h"

namespace pccl::peer {
namespace {

struct LeaveSignal {
    static inline std::atomic<pid_t> watcher{0}, signalled{0};

    static void handle(int number, siginfo_t *info, void * /*context*/) {
        const pid_t self = ::getpid(), sender = info->si_pid;  // 0: from outside a container
        if (self == watcher && (sender == 0 || (sender != self && sender != ::getppid()))) {
            signalled = self;
            return;
        }
        static_cast<void>(std::signal(number, SIG_DFL));
        static_cast<void>(std::raise(number));
    }
};

}  // namespace

void watch_leave_signal() {
    if (LeaveSignal::watcher.exchange(::getpid()) != 0) return;
    struct sigaction action {};
    if (::sigaction(SIGTERM, nullptr, &action) != 0 || action.sa_handler != SIG_DFL) return;
    action.sa_sigaction = LeaveSignal::handle;
    action.sa_flags = SA_RESTART | SA_SIGINFO;
    ::sigaction(SIGTERM, &action, nullptr);
}

bool is_asked_to_leave(const std::string &leave_file) {
    if (LeaveSignal::signalled == ::getpid() || ::access(leave_file.c_str(), F_OK) == 0) return true;
    const Fd lock(::open((leave_file + ".lock").c_str(), O_RDONLY | O_CLOEXEC));
    return lock && ::flock(lock.get(), LOCK_SH | LOCK_NB) == 0;
}

}  // namespace pccl::peer
