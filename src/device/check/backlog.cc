// See backlog.h.
#include "device/check/backlog.h"

#include "base/threads.h"
#include "device/check/await.h"

namespace pccl::device {

Backlog::~Backlog() {
    std::unique_lock lock(mutex_);
    is_ending_ = true;
    lock.unlock();
    changed_.notify_all();
    if (thread_.joinable()) thread_.join();
}

void Backlog::add(std::function<void()> work) {
    const std::lock_guard lock(mutex_);
    if (!thread_.joinable()) thread_ = start_without_signals([this] { run(); });
    work_.push_back(std::move(work));
    changed_.notify_all();
}

bool Backlog::is_ahead() {
    const std::lock_guard lock(mutex_);
    return !work_.empty() && std::this_thread::get_id() != thread_.get_id();
}

void Backlog::finish() {
    std::unique_lock lock(mutex_);
    changed_.wait(lock, [this] { return work_.empty() || std::this_thread::get_id() == thread_.get_id(); });
}

void Backlog::run() {
    sys::name_thread("pccl-audit");
    std::unique_lock lock(mutex_);
    while (true) {
        changed_.wait(lock, [this] { return !work_.empty() || is_ending_; });
        if (work_.empty()) return;
        std::function<void()> next = std::move(work_.front());
        lock.unlock();
        next();
        next = nullptr;
        lock.lock();
        work_.pop_front();
        changed_.notify_all();
    }
}

Mark Backlog::mark() {
    const Mark given = ++last_given_;
    in_order([this, given] {
        const std::lock_guard lock(marks_mutex_);
        open_marks_.push_back({given, queue_.mark()});
    });
    return given;
}

Result<bool> Backlog::passed(Mark mark) {
    const std::lock_guard lock(marks_mutex_);
    for (; last_passed_ < mark && !open_marks_.empty(); open_marks_.pop_front()) {
        Result<bool> has_passed = queue_.passed(open_marks_.front().in_queue);
        if (!has_passed || !*has_passed) return has_passed;
        last_passed_ = open_marks_.front().given;
        last_passed_in_queue_ = open_marks_.front().in_queue;
    }
    // A queue that has failed reports that for each of its marks.
    if (Result<bool> sound = queue_.passed(last_passed_in_queue_); !sound) return sound;
    return last_passed_ >= mark;
}

Result<bool> Backlog::await_device(Duration limit) {
    std::unique_lock lock(marks_mutex_);
    const Mark end = queue_.mark();
    lock.unlock();
    return await(limit, [&] {
        const std::lock_guard asking(marks_mutex_);
        return queue_.passed(end);
    });
}

}  // namespace pccl::device
