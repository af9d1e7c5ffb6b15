#include "device/simulated/stream.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdlib>
#include <map>
#include <vector>

#include "base/float_mode.h"
#include "device/simulated/memory.h"

namespace pccl::device::simulated {

namespace {

unsigned number_from(const char *name, unsigned otherwise) {
    const char *const text = std::getenv(name);
    return text != nullptr && *text != '\0' ? static_cast<unsigned>(std::strtoul(text, nullptr, 10)) : otherwise;
}

/// Each stream has delays of its own, which depend on the seed and on the number of streams before it.
std::uint32_t next_seed() {
    static const unsigned first = number_from("PCCL_SIMULATED_SEED", 1);
    static std::atomic<std::uint32_t> streams{0};
    return first * 7919 + ++streams;
}

}  // namespace

Stream::Stream() : random_(next_seed()), thread_([this] { run(); }) {}

Stream::~Stream() {
    {
        const std::lock_guard lock(mutex_);
        ending_ = true;
    }
    changed_.notify_all();
    thread_.join();
}

std::uint64_t Stream::add(std::function<void()> work) {
    std::uint64_t end = 0;
    {
        const std::lock_guard lock(mutex_);
        work_.push_back(std::move(work));
        end = ++added_;
    }
    changed_.notify_all();
    return end;
}

std::uint64_t Stream::end() const {
    const std::lock_guard lock(mutex_);
    return added_;
}

bool Stream::passed(std::uint64_t end) const {
    const std::lock_guard lock(mutex_);
    return done_ >= end;
}

void Stream::wait(std::uint64_t end) const {
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [&] { return done_ >= end; });
}

void Stream::follow(const std::shared_ptr<Stream> &other) {
    const auto passed_s = std::make_shared<double>();
    const std::uint64_t end = other->add([&stream = *other, passed_s] { *passed_s = stream.clock_s(); });
    add([this, other, end, passed_s] {
        other->wait(end);
        clock_s_ = std::max(clock_s(), *passed_s) + kLaunchS;
    });
}

void Stream::run() {
    const FloatMode mode;  // a device does not know the mode of the program's threads
    std::unique_lock lock(mutex_);
    while (true) {
        changed_.wait(lock, [&] { return !work_.empty() || ending_; });
        if (work_.empty()) return;
        std::function<void()> next = std::move(work_.front());
        work_.pop_front();
        lock.unlock();
        delay();
        next();
        next = nullptr;  // what it holds is released before a waiter continues
        lock.lock();
        ++done_;
        changed_.notify_all();
    }
}

/// Most pieces follow each other at once, and one in eight is late.
void Stream::delay() {
    static const unsigned longest_us = number_from("PCCL_SIMULATED_DELAY_US", 200);
    if (longest_us != 0 && random_() % 8 == 0) std::this_thread::sleep_for(std::chrono::microseconds(random_() % longest_us));
}

namespace {

struct Streams {
    std::mutex mutex;
    std::map<void *, std::shared_ptr<Stream>> all;
};

Streams &streams() {
    static auto *const streams = new Streams;
    return *streams;
}

void *default_stream(std::uintptr_t number) { return reinterpret_cast<void *>(number); }

}  // namespace

std::shared_ptr<Stream> stream_of(void *handle) {
    if (handle == default_stream(2)) {
        thread_local const auto own = std::make_shared<Stream>();
        return own;
    }
    Streams &known = streams();
    const std::lock_guard lock(known.mutex);
    if (handle == default_stream(1) && !known.all.contains(handle)) known.all[handle] = std::make_shared<Stream>();
    const auto found = known.all.find(handle);
    return found == known.all.end() ? nullptr : found->second;
}

void *handle_of(const std::shared_ptr<Stream> &stream) {
    Streams &known = streams();
    const std::lock_guard lock(known.mutex);
    known.all[stream.get()] = stream;
    return stream.get();
}

}  // namespace pccl::device::simulated

using namespace pccl::device::simulated;

void *pccl_sim_stream_create() { return handle_of(std::make_shared<Stream>()); }

void pccl_sim_stream_destroy(void *handle) {
    std::shared_ptr<Stream> last;  // destroyed without the lock
    Streams &known = streams();
    const std::lock_guard lock(known.mutex);
    const auto found = known.all.find(handle);
    if (found == known.all.end()) return;
    last = std::move(found->second);
    known.all.erase(found);
}

void pccl_sim_stream_write(void *stream, void *to_device, const void *from, size_t bytes, unsigned delay_us) {
    const auto *const first = static_cast<const std::byte *>(from);
    stream_of(stream)->add([to_device, delay_us, data = std::vector<std::byte>(first, first + bytes)] {
        std::this_thread::sleep_for(std::chrono::microseconds(delay_us));
        pccl_sim_write(to_device, data.data(), data.size());
    });
}

void pccl_sim_stream_read(void *stream, void *to, const void *from_device, size_t bytes) {
    stream_of(stream)->add([=] { pccl_sim_read(to, from_device, bytes); });
}

double pccl_sim_stream_clock(void *stream) {
    pccl_sim_stream_wait(stream);
    return stream_of(stream)->clock_s();
}

void pccl_sim_stream_wait(void *stream) {
    const auto waited = stream_of(stream);
    waited->wait(waited->end());
}
