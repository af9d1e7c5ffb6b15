// Work that runs in order on a thread of its own, each piece after a random delay.
//
// Guarantee: pieces run one after the other, in the order in which they were added, and none is lost: the destructor waits for
// all. Any thread.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <random>
#include <thread>

namespace pccl::device::simulated {

constexpr double kMemoryBytesPerS = 4e12;
constexpr double kBusBytesPerS = 55e9;
/// The simulated time of each launch, copy or event, in addition to the time of its bytes.
constexpr double kLaunchS = 10e-6;

class Stream {
public:
    Stream();
    ~Stream();
    Stream(const Stream &) = delete;
    Stream &operator=(const Stream &) = delete;

    /// Returns the number of pieces that were added so far.
    std::uint64_t add(std::function<void()> work);
    std::uint64_t end() const;
    bool passed(std::uint64_t end) const;
    /// Waits until the stream has passed `end`. Not on the stream's own thread.
    void wait(std::uint64_t end) const;
    /// Makes later pieces wait for those that `other` holds now, in real time and on the clock.
    void follow(const std::shared_ptr<Stream> &other);

    /// Returns the simulated time in seconds at which the last piece has ended. simulated_device.h explains that clock.
    double clock_s() const { return clock_s_; }
    /// Advances the clock. Only a piece of this stream may call it.
    void spend(double seconds) { clock_s_ = clock_s_ + seconds; }

private:
    void run();
    void delay();

    mutable std::mutex mutex_;
    mutable std::condition_variable changed_;
    std::deque<std::function<void()>> work_;
    std::uint64_t added_ = 0;
    std::uint64_t done_ = 0;
    bool ending_ = false;
    std::atomic<double> clock_s_ = 0.0;
    std::minstd_rand random_;
    std::thread thread_;
};

/// The stream with this handle: one of pccl_sim_stream_create(), or 1 or 2 for the default streams. Null: there is none.
std::shared_ptr<Stream> stream_of(void *handle);
/// Gives the stream a handle, which pccl_sim_stream_destroy() removes.
void *handle_of(const std::shared_ptr<Stream> &stream);

}  // namespace pccl::device::simulated
