// See context.h.
#include "context.h"

#include <fcntl.h>
#include <pthread.h>
#include <sys/file.h>

#include <array>
#include <atomic>
#include <map>
#include <mutex>

#include "stop.h"

namespace emulator {
namespace {

struct Process {
    std::array<std::atomic<bool>, kDevices> has_context{};
    std::atomic<bool> captures{false}, capture_broken{false};
    std::mutex mutex;
    std::map<std::string, long> counts;
};

Process &process() {
    static auto *const state = new Process;
    return *state;
}

}  // namespace

ThreadState &this_thread() {
    thread_local ThreadState state;
    return state;
}

void select(int device) {
    this_thread().context = device;
    if (process().has_context.at(static_cast<std::size_t>(device)).exchange(true)) return;
    if (device == setting("EMULATOR_UNUSED_DEVICE", -1)) stop("a context on device " + std::to_string(device));
    if (const char *const path = std::getenv("EMULATOR_EXCLUSIVE")) {
        static const int lock = ::open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
        if (::flock(lock, LOCK_EX | LOCK_NB) != 0) stop("another process has a context on a GPU in exclusive mode");
    }
    count_slow("context " + std::to_string(device));
}

int current_device() {
    if (this_thread().context == kNoContext) select(0);
    return this_thread().context;
}

void count(const std::string &what) {
    const std::lock_guard lock(process().mutex);
    ++process().counts[what];
}

long count_of(const std::string &what) {
    const std::lock_guard lock(process().mutex);
    return process().counts[what];
}

void count_slow(const std::string &what) {
    std::array<char, 16> name{};
    pthread_getname_np(pthread_self(), name.data(), name.size());
    if (std::string(name.data()) == "pccl-io") stop(what + " on the I/O thread");
    count(what);
}

void begin_capture() {
    process().capture_broken = false;
    if (process().captures.exchange(true)) stop("unknown: two captures at once");
}

bool end_capture() {
    process().captures = false;
    return !process().capture_broken;
}

bool breaks_capture() {
    const bool breaks = process().captures && this_thread().capture_mode == cudaStreamCaptureModeGlobal;
    if (breaks) process().capture_broken = true;
    return breaks;
}

}  // namespace emulator
