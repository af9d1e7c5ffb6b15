// Lets the I/O thread use a queue whose audits wait for the device. An audit runs on a thread of this class, and all later work
// of the queue lines up behind it until the backlog is empty again. Without a backlog, work goes straight to the queue.
//
// Guarantee: the queue receives all work in the order of the calls. Only finish() and the destructor wait.
// Threads: one user at a time, as for device::Queue. The work in the backlog may call in_order(), finish() and await_device().
#pragma once

#include <condition_variable>
#include <deque>
#include <functional>
#include <mutex>
#include <thread>

#include "base/time.h"
#include "device/device.h"

namespace pccl::device {

class Backlog {
public:
    explicit Backlog(Queue &queue) : queue_(queue) {}
    Backlog(const Backlog &) = delete;
    Backlog &operator=(const Backlog &) = delete;
    ~Backlog();

    /// Runs `work` on the backlog's thread, which is started by the first call.
    void add(std::function<void()> work);

    /// Runs `work` at once, unless earlier work is still in the backlog.
    template <class Work> void in_order(Work work) {
        if (is_ahead())
            add(std::move(work));
        else
            work();
    }

    /// Waits until the queue has received all work. Any thread.
    void finish();

    /// These two replace the queue's functions, because the queue cannot mark work that it has not received.
    Mark mark();
    Result<bool> passed(Mark mark);

    /// Waits for the work that the queue has received, with the result of await() in await.h.
    Result<bool> await_device(Duration limit);

    /// Whether the calling thread's work must wait for work in the backlog.
    bool is_ahead();

private:
    struct Marked {
        Mark given;
        Mark in_queue;
    };
    void run();

    Queue &queue_;
    Mark last_given_ = 0;

    /// Guards the next three fields, and the calls of the queue's mark() and passed().
    std::mutex marks_mutex_;
    std::deque<Marked> open_marks_;
    Mark last_passed_ = 0;
    Mark last_passed_in_queue_ = 0;

    /// Guards the remaining fields.
    std::mutex mutex_;
    std::condition_variable changed_;
    /// The first entry stays here while it runs.
    std::deque<std::function<void()>> work_;
    bool is_ending_ = false;
    std::thread thread_;
};

}  // namespace pccl::device
