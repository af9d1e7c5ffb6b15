// See trace_signal.h.
#include "peer/trace/trace_signal.h"

#include <atomic>
#include <csignal>
#include <cstdlib>
#include <string_view>

namespace pccl::peer {
namespace {

std::atomic<std::uint32_t> signals{0};
static_assert(std::atomic<std::uint32_t>::is_always_lock_free);  // the handler changes it

}  // namespace

void watch_trace_signal() {
    static const bool watching = [] {
        const char *const wanted = std::getenv("PCCL_TRACE_SIGNAL");
        if (!wanted || std::string_view(wanted) != "1") return false;
        struct sigaction action {};
        action.sa_handler = [](int) { signals.fetch_add(1, std::memory_order_relaxed); };
        action.sa_flags = SA_RESTART;
        return ::sigaction(SIGUSR1, &action, nullptr) == 0;
    }();
    static_cast<void>(watching);
}

std::uint32_t trace_signals() { return signals.load(std::memory_order_relaxed); }

}  // namespace pccl::peer
