// See allocation.h.
#include "device/allocation.h"

#include <mutex>

namespace pccl::device {
namespace {

struct MemoryHook {
    void (*call)(void *) = nullptr;
    void *context = nullptr;
};

std::mutex hook_mutex;
MemoryHook memory_hook;

}  // namespace

void set_memory_hook(void (*hook)(void *), void *context) {
    const std::lock_guard lock(hook_mutex);
    memory_hook = {hook, context};
}

Result<Memory> allocate(int device, std::size_t bytes) {
    auto memory = driver()->allocate(device, bytes);
    if (memory) return memory;
    std::unique_lock lock(hook_mutex);
    const MemoryHook hook = memory_hook;
    lock.unlock();
    if (!hook.call) return memory;
    hook.call(hook.context);
    return driver()->allocate(device, bytes);
}

}  // namespace pccl::device
