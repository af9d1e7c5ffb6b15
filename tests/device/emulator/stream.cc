// See stream.h.
#include "stream.h"

#include <thread>
#include <vector>

#include "stop.h"

namespace emulator {
namespace {

struct Streams {
    std::mutex mutex;
    std::vector<Stream *> all;
};

Streams &streams() {
    static auto *const known = new Streams;
    return *known;
}

}  // namespace

Stream &Stream::make(int device) {
    auto *const stream = new Stream(device);
    std::thread([stream] { stream->serve(); }).detach();
    const std::lock_guard lock(streams().mutex);
    return *streams().all.emplace_back(stream);
}

void Stream::await_device(int device) {
    std::unique_lock lock(streams().mutex);
    const std::vector<Stream *> all = streams().all;
    lock.unlock();
    for (Stream *const stream : all) {
        if (stream->device == device) stream->await(stream->end());
    }
}

void Stream::add(std::function<void()> work) {
    const std::lock_guard lock(mutex_);
    if (destroyed_) stop("a stream is used after it was destroyed");
    work_.push_back(std::move(work));
    ++added_;
    changed_.notify_all();
}

std::uint64_t Stream::end() {
    const std::lock_guard lock(mutex_);
    return added_;
}

bool Stream::has_passed(std::uint64_t point) {
    const std::lock_guard lock(mutex_);
    return done_ >= point;
}

void Stream::await(std::uint64_t point) {
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [&] { return done_ >= point; });
}

void Stream::destroy() {
    const std::lock_guard lock(mutex_);
    destroyed_ = true;
    changed_.notify_all();
}

void Stream::serve() {
    pthread_setname_np(pthread_self(), "emulator");
    const std::chrono::microseconds delay(setting("EMULATOR_DELAY_US", 0));
    for (std::unique_lock lock(mutex_);;) {
        changed_.wait(lock, [&] { return destroyed_ || !work_.empty(); });
        if (work_.empty()) return;
        const auto work = std::move(work_.front());
        work_.pop_front();
        lock.unlock();
        std::this_thread::sleep_for(delay);
        work();
        lock.lock();
        ++done_;
        changed_.notify_all();
    }
}

}  // namespace emulator
