// The thread that runs the event loop of the communicators of a process.
//
// Everything that belongs to the I/O thread belongs to the thread that runs the loop. That can also be a caller (loop_turn.h).
#pragma once

#include <functional>
#include <list>
#include <memory>
#include <optional>
#include <thread>

#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/steady_timer.hpp>

#include "base/float_mode.h"
#include "base/no_memory.h"
#include "base/time.h"
#include "peer/link/memory_lanes.h"
#include "peer/link/near_lanes.h"
#include "peer/link/workers.h"
#include "peer/loop_turn.h"
#include "system/process.h"

namespace pccl::peer {

class IoThread {
public:
    /// A communicator. All calls come from the thread that runs the loop.
    class User {
    public:
        virtual ~User() = default;
        /// Every 25 milliseconds.
        virtual void tick() = 0;
        /// True if a frame is expected soon: the thread then waits without sleeping.
        virtual bool expects_frame() = 0;
        /// True if no call is in progress.
        virtual bool idle() const = 0;
        /// An exception was thrown, and the state that it left is unknown: ends all calls with `what`, and starts from the
        /// beginning. Is called again if it throws.
        virtual void start_over(const char *what) = 0;
    };

    /// How long a caller runs the loop.
    enum class Stay {
        for_small_frames,
        briefly,  ///< it has other work, which can overlap the I/O thread's
        while_frames_move,
    };

    /// The thread of this process with the fewest users, or a new one: there are at most `limit`. It ends with the last reference
    /// to it. Throws std::system_error if the system gives no thread.
    static std::shared_ptr<IoThread> get(std::size_t limit);
    IoThread();
    ~IoThread();

    asio::io_context &loop() { return io_; }

    // Any other thread.
    void add(User &user);
    /// The user has closed its sockets and cancelled its timers. Returns when no handler of the loop refers to it.
    void remove(User &user);
    /// Runs `task` on the I/O thread, after those that were posted before.
    void post(std::function<void()> task);
    /// Calls `start`, and runs the loop until `ended` returns true, on the calling thread. False: nothing was done, because the
    /// I/O thread runs the loop.
    template <class Start, class Ended> bool run_here(Stay stay, Start &&start, Ended &&ended);
    /// As run_here(), but only calls `start`. The I/O thread continues within a millisecond, unless a caller runs the loop first.
    template <class Start> bool start_here(Start &&start);

    // The thread that runs the loop.
    /// Lets callers run the loop, if no user has a call in progress.
    void rest() { rests_ = idle(); }

private:
    /// A thread that runs the loop must not be cancelled in the middle of it.
    class NotCancelled {
    public:
        NotCancelled() = default;
        ~NotCancelled() { sys::allow_cancelling(before_); }
        NotCancelled(const NotCancelled &) = delete;
        NotCancelled &operator=(const NotCancelled &) = delete;

    private:
        bool before_ = sys::allow_cancelling(false);
    };

    /// A caller runs the loop for this long after the last frame.
    static constexpr Duration kLongestTurn = std::chrono::milliseconds(2);
    /// Longer operations gain nothing from staying on one thread, and the caller's wait hook must run.
    static constexpr Duration kLongestStay = std::chrono::milliseconds(20);

    void serve();
    void serve_some(std::optional<Time> &spin_until);
    bool look_at_lanes(Time now);
    bool look_at_loop(bool waits);
    Time yield();
    void tick();
    void recover(const char *what);
    bool idle() const;
    /// Precedes the start of a call. If the earlier calls have ended, their jobs must not keep this one from spinning.
    void forget_earlier_jobs() {
        if (workers_.jobs_since_rest() != 0 && idle()) workers_.rest();
    }
    template <class Work> void guarded(Work &&work) {
        try {
            work();
        } catch (const std::bad_alloc &error) {
            recover(words_of(error));
        } catch (const std::exception &error) {
            recover(error.what());
        }
    }

    asio::io_context io_{1};
    MemoryLanes &memory_lanes_ = MemoryLanes::of(io_);
    NearLanes &near_lanes_ = NearLanes::of(io_);
    Time loop_due_;  ///< when a caller that reads the lanes itself must run the other handlers
    Workers &workers_ = Workers::of(io_);
    asio::executor_work_guard<asio::io_context::executor_type> work_{io_.get_executor()};
    asio::steady_timer ticker_{io_};
    Time ticked_;  ///< when the last tick has ended
    LoopTurn turn_;
    bool rests_ = false;    ///< the I/O thread lets a caller run the event loop
    bool crowded_ = false;  ///< another thread ran during the last yield(), so spinning would keep it waiting
    std::list<User *> users_;
    std::unique_ptr<std::byte[]> reserve_;  ///< freed when the process is out of memory, so that calls can end with an error
    std::thread thread_;                    ///< the last member, because it uses all the others
};

template <class Start, class Ended> bool IoThread::run_here(Stay stay, Start &&start, Ended &&ended) {
    LoopTurn::Hold turn = turn_.borrow();
    if (!turn) return false;
    const NotCancelled not_cancelled;
    const FloatMode mode;
    forget_earlier_jobs();
    guarded(start);
    Time now = monotonic_now();
    Time end = now + kLongestTurn;
    const Time latest = stay == Stay::while_frames_move ? now + kLongestStay : end;
    bool quiet = false;
    if (stay == Stay::for_small_frames && near_lanes_.are_few()) {
        // On a shared core, the partners must run before an answer can be here.
        if (crowded_ && !ended()) now = yield();
        do {
            guarded([&] { quiet = !look_at_lanes(now); });
            if (ended()) break;
            now = quiet || crowded_ ? yield() : monotonic_now();
        } while (now < end);
        quiet = true;
    } else {
        // After the end of the call, other members still wait for what the loop has to send.
        for (bool done = false; !(quiet && done) && now < end;) {
            done = ended();
            guarded([&] { quiet = !look_at_loop(!done); });
            now = quiet && !done ? yield() : monotonic_now();
            if (!quiet && !done && !workers_.active()) end = std::min(latest, now + kLongestTurn);
        }
    }
    turn_.give_back(std::move(turn), !quiet || !idle());
    return true;
}

template <class Start> bool IoThread::start_here(Start &&start) {
    LoopTurn::Hold turn = turn_.borrow();
    if (!turn) return false;
    const NotCancelled not_cancelled;
    const FloatMode mode;
    const bool others = !idle();
    forget_earlier_jobs();
    guarded(start);
    turn_.give_back(std::move(turn), others);
    turn_.look_soon();
    return true;
}

}  // namespace pccl::peer
