// Writes a daemon's log on a thread of its own, so that a terminal or a pipe that takes no output does not stop the daemon.
//
// A caller waits briefly for its line, so a sound log is complete when the process ends. The object is never destroyed.
#pragma once

#include <chrono>
#include <condition_variable>
#include <deque>
#include <mutex>
#include <string>
#include <thread>
#include <utility>

#include "system/process.h"

namespace pccl {

class LogQueue {
public:
    /// False: the queue is full, and the line is lost.
    bool write(std::string line) {
        if (sys::process_id() != process_) return sys::write_to_stderr(line), true;  // a forked child
        std::unique_lock lock(mutex_);
        if (lines_.size() == kMostLines) return false;
        if (lines_.empty()) sys::without_signals([this] { std::thread([this] { work(); }).detach(); });
        lines_.push_back(std::move(line));
        if (lines_.size() == 1) changed_.wait_for(lock, kPatience, [this] { return lines_.empty(); });
        return true;
    }

private:
    static constexpr std::size_t kMostLines = 4096;
    static constexpr std::chrono::milliseconds kPatience{250};

    /// A thread exists while the queue has lines.
    void work() {
        for (std::unique_lock lock(mutex_); !lines_.empty(); changed_.notify_all()) {
            const std::string line = std::move(lines_.front());
            lock.unlock();
            sys::write_to_stderr(line);
            lock.lock();
            lines_.pop_front();
        }
    }

    const int process_ = sys::process_id();
    std::mutex mutex_;
    std::condition_variable changed_;
    std::deque<std::string> lines_;  ///< the first is being written
};

}  // namespace pccl
