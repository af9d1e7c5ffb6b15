// Errors and warnings of layers on top of the C interface. They go where the library's own go.
#include <pccl/extend.h>

#include "api/state.h"
#include "base/log_receiver.h"
#include "device/allocation.h"
#include "peer/transfer/wait_hook.h"

void pcclSetLastError(const char *words) {
    static_cast<void>(pccl::api::guarded([&] { return pccl::api::fail(pcclSuccess, words ? words : ""); }));
}

uint32_t pcclGetLastErrorReason() { return static_cast<uint32_t>(pccl::last_error_reason()); }

void pcclPollWaitHook() {
    const auto hook = pccl::peer::wait_hook();
    if (hook.function) hook.function(hook.context);
}

void pcclSetLogReceiver(void (*receive)(int level, const char *text, void *context), void *context) {
    pccl::set_log_receiver(receive, context);
}

void pcclLogWarning(const char *words) {
    static_cast<void>(pccl::api::guarded([&] {
        if (words) PCCL_LOG_WARN("%s", words);
        return pcclSuccess;
    }));
}

void pcclSetDeviceMemoryHook(void (*hook)(void *context), void *context) { pccl::device::set_memory_hook(hook, context); }
