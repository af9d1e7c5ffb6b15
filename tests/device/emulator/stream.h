// A stream is a thread that does its work in order, each piece EMULATOR_DELAY_US late. Streams are never freed. Any thread.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <mutex>

namespace emulator {

class Stream {
public:
    static Stream &make(int device);
    /// Waits for the work that all streams of the device hold now.
    static void await_device(int device);

    void add(std::function<void()> work);
    /// The end of its present work.
    std::uint64_t end();
    bool has_passed(std::uint64_t point);
    void await(std::uint64_t point);
    /// Its thread ends after the present work.
    void destroy();

    const int device;
    std::atomic<bool> captures{false};

private:
    explicit Stream(int on) : device(on) {}
    void serve();

    std::mutex mutex_;
    std::condition_variable changed_;
    std::deque<std::function<void()>> work_;
    std::uint64_t added_ = 0, done_ = 0;
    bool destroyed_ = false;
};

}  // namespace emulator
