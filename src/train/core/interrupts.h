// Lets any thread end the call of a trainer that blocks. Thread-safe.
#pragma once

#include <atomic>
#include <thread>

#include "train/run/collectives.h"

namespace pccl::train {

class Interrupts {
public:
    explicit Interrupts(Collectives &collectives) : collectives_(collectives) {}

    /// Raises the flag, and aborts the running call. Returns when that call has ended, unless it runs on this thread.
    void interrupt();
    /// Raises the flag, which makes loops and later calls fail until clear().
    void raise() { is_raised_ = true; }
    void clear() { is_raised_ = false; }
    bool is_raised() const { return is_raised_; }
    const std::atomic<bool> &flag() const { return is_raised_; }
    /// Returns whether a call that can block is running.
    bool is_busy() const { return is_busy_; }

    /// While it exists, a call is running that interrupt() can end.
    class Busy {
    public:
        explicit Busy(Interrupts &interrupts, const char *waits_for = "the other members' part of an average");
        ~Busy() { interrupts_.is_busy_ = false; }
        Busy(const Busy &) = delete;
        Busy &operator=(const Busy &) = delete;

    private:
        Interrupts &interrupts_;
        const OpenWait wait_;
    };

private:
    Collectives &collectives_;
    std::atomic<bool> is_raised_{false};
    std::atomic<bool> is_busy_{false};
    std::atomic<std::thread::id> busy_thread_;
};

using Busy = Interrupts::Busy;

}  // namespace pccl::train
