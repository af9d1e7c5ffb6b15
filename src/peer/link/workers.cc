// See workers.h.
#include "peer/link/workers.h"

#include <system_error>
#include <utility>

#include <asio/post.hpp>

#include "base/float_mode.h"
#include "base/threads.h"
#include "system/process.h"

namespace pccl::peer {

asio::execution_context::id Workers::id;  // NOLINT(cert-err58-cpp): it is empty

void Workers::Jobs::push_front(JobPtr job) {
    if (size_++ == 0) last_ = job.get();
    job->next_in_queue = std::move(first_);
    first_ = std::move(job);
}

void Workers::Jobs::push_back(JobPtr job) {
    JobPtr &end = size_++ == 0 ? first_ : last_->next_in_queue;
    last_ = job.get();
    end = std::move(job);
}

Workers::JobPtr Workers::Jobs::pop_front() {
    if (size_ == 0) return nullptr;
    --size_;
    JobPtr job = std::move(first_);
    first_ = std::move(job->next_in_queue);
    return job;
}

std::size_t Workers::least_busy(std::size_t count, std::size_t preferred) const {
    const auto jobs_of = [this](std::size_t worker) { return worker < workers_.size() ? workers_[worker]->undelivered : 0; };
    std::size_t best = preferred < count ? preferred : 0;
    for (std::size_t worker = 0; worker < count && jobs_of(best) > 0; ++worker) {
        if (jobs_of(worker) < jobs_of(best)) best = worker;
    }
    return best;
}

void Workers::give(std::size_t worker, const JobPtr &job, std::shared_ptr<void> keep) {
    while (workers_.size() <= worker)
        workers_.push_back(std::make_unique<Worker>());
    Worker &to = *workers_[worker];
    if (!to.thread.joinable() && !to.failed) {
        try {
            to.thread = start_without_signals([this, &to] { serve(to); });
        } catch (const std::system_error &) {
            to.failed = true;
        }
    }
    job->worker = worker;
    job->done = false;
    job->keep = std::move(keep);
    ++jobs_since_rest_;
    ++undelivered_;
    ++to.undelivered;
    if (to.failed) return carry_out(job);
    {
        const std::lock_guard lock(to.mutex);
        job->first ? to.waiting.push_front(job) : to.waiting.push_back(job);
    }
    to.wake.notify_one();
}

void Workers::await(const Job &job) {
    std::unique_lock lock(mutex_);
    finished_.wait(lock, [&] { return job.done; });
}

bool Workers::is_out(const JobPtr &job) {
    const std::lock_guard lock(mutex_);
    return job && !job->done;
}

void Workers::deliver() {
    if (undelivered_ == 0) return;
    std::unique_lock lock(mutex_);
    announced_ = false;
    for (std::size_t left = done_.size(); left > 0; --left) {  // later jobs must not keep timers and sockets waiting
        const JobPtr job = done_.pop_front();
        lock.unlock();
        deliver_one(*job);
        lock.lock();
    }
}

void Workers::deliver_one(Job &job) {
    --undelivered_;
    --workers_[job.worker]->undelivered;
    const auto keep = std::exchange(job.keep, {});
    const auto work = std::exchange(job.work, {});
    const auto then = std::exchange(job.then, {});
    if (job.failure) std::rethrow_exception(job.failure);
    delivering_ = job.worker;
    then();
    delivering_ = kNone;
    delivered_at_ = monotonic_now();
}

bool Workers::active() const {
    constexpr Duration kLately = std::chrono::milliseconds(2);
    return undelivered_ != 0 || (jobs_since_rest_ != 0 && monotonic_now() - delivered_at_ < kLately);
}

void Workers::serve(Worker &worker) {
    const FloatMode mode;
    sys::name_thread("pccl-worker");
    // A caller can have started this thread, and may be bound to one core.
    sys::unbind_thread();
    for (;;) {
        std::unique_lock lock(worker.mutex);
        worker.wake.wait(lock, [&] { return worker.ends || worker.waiting.size() > 0; });
        JobPtr job = worker.waiting.pop_front();
        lock.unlock();
        if (!job) return;
        carry_out(std::move(job));
    }
}

void Workers::carry_out(JobPtr job) {
    const Time began = monotonic_now();
    try {
        job->work();
    } catch (const std::exception &) {
        job->failure = std::current_exception();
    }
    job->took = monotonic_now() - began;
    std::unique_lock lock(mutex_);
    job->done = true;
    done_.push_back(std::move(job));
    const bool announced = std::exchange(announced_, true);
    lock.unlock();
    finished_.notify_one();
    try {
        if (!announced) asio::post(io_, [this] { deliver(); });
    } catch (const std::bad_alloc &) {  // NOLINT(bugprone-empty-catch): the timer delivers it
    }
}

void Workers::shutdown() {
    for (const auto &worker : workers_) {
        {
            const std::lock_guard lock(worker->mutex);
            worker->ends = true;
        }
        worker->wake.notify_one();
        if (worker->thread.joinable()) worker->thread.join();
    }
    // Jobs hold lanes, which hold their jobs.
    while (const JobPtr job = done_.pop_front()) {
        job->work = {};
        job->then = {};
        job->keep.reset();
    }
}

}  // namespace pccl::peer
