// See io_thread.h.
#include "peer/io_thread.h"

#include <algorithm>
#include <atomic>
#include <future>
#include <mutex>
#include <utility>
#include <vector>

#include <asio/post.hpp>

#include "base/log.h"
#include "base/threads.h"
#include "system/descriptors.h"
#include "system/process.h"

namespace pccl::peer {
namespace {

/// Interval of the timer that drives the protocol, whose shortest deadline is 100 ms.
constexpr Duration kTick = std::chrono::milliseconds(25);

/// The I/O thread yields for this long before it sleeps while a frame is expected soon: sleeping and waking take longer than most
/// waits for a frame. Other threads can use the core meanwhile.
constexpr Duration kSpinTime = std::chrono::milliseconds(1);
/// After a yield of this length, the I/O thread sleeps unless it finds work: another thread needs the core for longer than a
/// wake-up takes, and the system moves that thread to an idle core only if this one does not look busy.
constexpr Duration kLongYield = std::chrono::microseconds(100);

/// A caller that reads the lanes itself runs the timers and the other sockets at this interval.
constexpr Duration kLoopInterval = std::chrono::microseconds(500);

constexpr std::size_t kReserve = std::size_t{1} << 20;

/// Other threads may free memory in the meantime.
void wait_for_memory() { std::this_thread::sleep_for(std::chrono::milliseconds(20)); }

/// The threads of this process.
struct Threads {
    std::mutex mutex;
    std::vector<std::weak_ptr<IoThread>> all;
};

/// Never destroyed, because a program may make communicators while it exits. A fork has a separate list, because the threads, and
/// the holder of the mutex, exist in its parent only.
Threads &threads() {
    struct Process {
        int generation;
        Threads threads;
    };
    static std::atomic<Process *> current{nullptr};
    Process *known = current.load();
    while (!known || known->generation != fork_generation()) {
        auto made = std::make_unique<Process>();
        made->generation = fork_generation();
        if (current.compare_exchange_strong(known, made.get())) known = made.release();
    }
    return known->threads;
}

}  // namespace

std::shared_ptr<IoThread> IoThread::get(std::size_t limit) {
    Threads &running = threads();
    const std::lock_guard lock(running.mutex);
    std::erase_if(running.all, [](const auto &thread) { return thread.expired(); });
    if (running.all.size() >= limit) {
        const auto least = std::ranges::min_element(running.all, {}, [](const auto &thread) { return thread.use_count(); });
        if (auto thread = least->lock()) return thread;
    }
    auto thread = std::make_shared<IoThread>();
    running.all.push_back(thread);
    return thread;
}

IoThread::IoThread()
    : thread_(start_without_signals([this] {
          const FloatMode mode;  // the creating thread, whose mode this one inherits, may flush denormals to zero
          sys::name_thread("pccl-io");
          serve();
      })) {}

IoThread::~IoThread() {
    io_.stop();
    turn_.task_posted();
    thread_.join();
}

void IoThread::post(std::function<void()> task) {
    asio::post(io_, [this, task = std::move(task)] {
        forget_earlier_jobs();
        task();
        // The timer's handler waits behind all tasks that callers have posted, and heartbeats must not.
        if (monotonic_now() - ticked_ > 2 * kTick) tick();
    });
    turn_.task_posted();
}

void IoThread::add(User &user) {
    const auto entry = std::make_shared<std::list<User *>>(1, &user);
    post([this, entry] { users_.splice(users_.end(), *entry); });
}

void IoThread::remove(User &user) {
    // Handlers of closed sockets and cancelled timers run before the first of these tasks, and what they post runs before the
    // second one.
    for (int passed = 0; passed < 2;) {
        try {
            const auto done = std::make_shared<std::promise<void>>();
            post([this, &user, done] {
                users_.remove(&user);
                done->set_value();
            });
            done->get_future().wait();
            ++passed;
        } catch (const std::bad_alloc &) {
            wait_for_memory();
        }
    }
}

bool IoThread::idle() const {
    return std::ranges::all_of(users_, [](const User *user) { return user->idle(); });
}

void IoThread::serve() {
    reserve_.reset(new (std::nothrow) std::byte[kReserve]);
    std::optional<Time> spin_until;
    LoopTurn::Hold turn = turn_.take();
    guarded([this] { tick(); });
    while (!io_.stopped()) {
        guarded([&] {
            serve_some(spin_until);
            if (rests_) turn_.rest(turn, [this] { return io_.poll() > 0 || memory_lanes_.poll() || io_.stopped(); });
            rests_ = false;  // callers that ran the loop have set it, too
        });
    }
}

void IoThread::serve_some(std::optional<Time> &spin_until) {
    memory_lanes_.wake();
    const bool moved = memory_lanes_.poll();  // busy lanes must not keep timers and sockets waiting
    if (io_.poll() > 0 || moved) return spin_until.reset();
    if (!workers_.active() && std::ranges::any_of(users_, [](User *user) { return user->expects_frame(); })) {
        const Time now = monotonic_now();
        if (!spin_until) spin_until = now + kSpinTime;
        if (now < *spin_until) {
            if (yield() - now > kLongYield) spin_until = now;
            return;
        }
    }
    if (memory_lanes_.sleep()) io_.run_one();
    spin_until.reset();
}

/// Both return true if something has happened.
bool IoThread::look_at_lanes(Time now) {
    const bool in_memory = crowded_ ? memory_lanes_.poll() : memory_lanes_.poll_for_a_moment();
    const bool moved = near_lanes_.poll() || in_memory;
    if (now < loop_due_) return moved;
    if (io_.poll_one() > 0) return true;
    loop_due_ = now + kLoopInterval;
    return moved;
}

bool IoThread::look_at_loop(bool waits) {
    const bool moved = waits && !crowded_ ? memory_lanes_.poll_for_a_moment() : memory_lanes_.poll();
    const Time now = monotonic_now();
    if (moved && now < loop_due_) return true;  // later, busy lanes would keep timers and sockets waiting
    if (io_.poll_one() > 0) return true;
    loop_due_ = now + kLoopInterval;
    return moved;
}

/// Returns the time afterwards.
Time IoThread::yield() {
    constexpr Duration kWithoutSwitch = std::chrono::microseconds(5);
    const Time before = monotonic_now();
    std::this_thread::yield();
    const Time after = monotonic_now();
    crowded_ = after - before > kWithoutSwitch;
    return after;
}

void IoThread::tick() {
    ticker_.expires_after(kTick);
    ticker_.async_wait([this](const asio::error_code &error) {
        if (!error) tick();
    });
    workers_.deliver();
    for (User *const user : users_)
        user->tick();
    ticked_ = monotonic_now();
}

/// An exception was thrown, most likely because memory ran out. It is unknown which user's work it interrupted, so all
/// memberships end, and every call fails. The process continues, and the callers can connect again.
void IoThread::recover(const char *what) {
    reserve_.reset();
    try {
        log(LogLevel::error, "this process leaves the run because of an exception: %s", what);
    } catch (...) {
    }
    const auto surely = [](const auto &work) {
        for (;;) {
            try {
                return work();
            } catch (...) {
                wait_for_memory();
            }
        }
    };
    for (User *const user : users_)
        surely([&] { user->start_over(what); });
    surely([this] { tick(); });
    reserve_.reset(new (std::nothrow) std::byte[kReserve]);
}

}  // namespace pccl::peer
