// The functions that a program registers to collect evidence when a process group fails. Thread-safe.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>

#include <c10/util/Exception.h>

namespace pccl_torch {

/// Python's functions take the GIL when they are copied, called or destroyed. None of that happens under the mutex.
class AbortHooks {
public:
    using Hook = std::function<void()>;

    void add(std::int64_t id, Hook hook) {
        auto held = std::make_shared<Hook>(std::move(hook));
        const std::lock_guard lock(mutex_);
        hooks_[id].swap(held);
    }
    void remove(std::int64_t id) {
        Hooks::node_type removed;
        const std::lock_guard lock(mutex_);
        removed = hooks_.extract(id);
    }
    void clear() {
        Hooks removed;
        const std::lock_guard lock(mutex_);
        removed.swap(hooks_);
    }
    /// The exception of a hook becomes a warning, because it must not replace the error of the group.
    void run() {
        std::unique_lock lock(mutex_);
        const Hooks hooks = hooks_;
        lock.unlock();
        for (const auto &[id, hook] : hooks) {
            try {
                (*hook)();
            } catch (const std::exception &error) {
                TORCH_WARN("pccl: abort hook ", id, " failed: ", error.what());
            }
        }
    }

private:
    using Hooks = std::map<std::int64_t, std::shared_ptr<Hook>>;
    std::mutex mutex_;
    Hooks hooks_;
};

}  // namespace pccl_torch
