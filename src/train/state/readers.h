// Counts the threads that copy the outer parameters and the momentum while the training continues. Any thread.
//
// Guarantee: whoever changes those buffers waits for the readers first, so each reader gets the state of one moment.
#pragma once

#include <condition_variable>
#include <memory>
#include <mutex>

#include "system/process.h"

namespace pccl::train {

class Readers {
public:
    Readers() = default;
    Readers(const Readers &) = delete;
    Readers &operator=(const Readers &) = delete;
    Readers(Readers &&other) noexcept { count_.swap(other.count_); }
    Readers &operator=(Readers &&other) noexcept {
        count_.swap(other.count_);
        return *this;
    }
    /// The threads of the readers do not exist in the child of a fork.
    ~Readers() {
        if (count_->process == sys::process_id()) await();
    }

    /// Adds a reader until the result is destroyed. Only the thread that has the trainer may call it.
    std::shared_ptr<void> enter() {
        {
            const std::lock_guard lock(count_->mutex);
            ++count_->readers;
        }
        return {count_.get(), [count = count_](void * /*unused*/) {
                    const std::lock_guard lock(count->mutex);
                    --count->readers;
                    count->left.notify_all();
                }};
    }

    /// Waits until there is no reader, and returns the result of `decide`. No reader enters during that call.
    template <class Decide> bool without(const Decide &decide) {
        std::unique_lock lock(count_->mutex);
        count_->left.wait(lock, [this] { return count_->readers == 0; });
        return decide();
    }

    void await() {
        without([] { return true; });
    }

private:
    struct Count {
        std::mutex mutex;
        std::condition_variable left;
        int readers = 0;
        const int process = sys::process_id();
    };
    std::shared_ptr<Count> count_ = std::make_shared<Count>();
};

}  // namespace pccl::train
