// The right to run the event loop of a communicator.
//
// The I/O thread runs the loop. After a short operation for which the program waited, it rests for a moment. If the program calls
// the next operation in that time, the calling thread runs the loop itself until the operation has ended: no thread has to be
// woken up for it. Everything that belongs to the I/O thread belongs to the thread that holds the turn.
#pragma once

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <mutex>

#include "base/time.h"

namespace pccl::peer {

class LoopTurn {
public:
    using Hold = std::unique_lock<std::mutex>;

    // The I/O thread. It holds the turn at all times except in rest().
    Hold take() { return Hold(mutex_); }
    /// Returns when no caller has held the turn for kRest, or when there is work for the I/O thread. `busy` is called once
    /// callers can hold the turn: it runs what has been posted before, and returns true if there was anything.
    template <class F> void rest(Hold &hold, F &&busy) {
        resting_ = true;
        if (!busy()) {
            hold.unlock();
            sleep_while_used();
            hold.lock();
            wanted_ = false;
        }
        resting_ = false;
    }

    // Callers.
    /// Empty if the I/O thread does not rest, another caller holds the turn, or a task waits: the task was posted first.
    Hold borrow() {
        if (!resting_) return {};
        Hold hold(mutex_, std::try_to_lock);
        if (!hold || !resting_ || wanted_) return {};
        use_.store(Use::held, std::memory_order_relaxed);
        return hold;
    }
    /// `unfinished`: the I/O thread must continue now.
    void give_back(Hold hold, bool unfinished) {
        if (unfinished) wanted_ = true;
        use_.store(Use::lately, std::memory_order_relaxed);
        hold.unlock();
        if (wanted_) wake();
    }

    /// Any thread that has posted a task to the event loop. If the I/O thread begins to rest at this moment, the task can wait
    /// for kRest.
    void task_posted() {
        if (!resting_) return;
        wanted_ = true;
        wake();
    }

private:
    static constexpr std::chrono::microseconds kRest{500};

    /// Whether a caller holds the turn, or has held it since the I/O thread's last look.
    enum class Use { none, lately, held };

    /// Looks at the callers without taking the turn: a caller that finds it taken has to wake this thread for its operation.
    void sleep_while_used() {
        std::unique_lock lock(sleep_mutex_);
        while (!rested_.wait_for(lock, kRest, [this] { return wanted_.load(); })) {
            Use use = Use::lately;
            if (!use_.compare_exchange_strong(use, Use::none) && use == Use::none) return;
        }
    }
    void wake() {
        { const std::lock_guard lock(sleep_mutex_); }  // the I/O thread waits already, or will see `wanted_`
        rested_.notify_one();
    }

    std::mutex mutex_;  ///< locked by the thread that runs the loop
    std::mutex sleep_mutex_;
    std::condition_variable rested_;
    std::atomic<bool> resting_{false};
    std::atomic<bool> wanted_{false};  ///< the I/O thread has work
    std::atomic<Use> use_{Use::none};
};

}  // namespace pccl::peer
