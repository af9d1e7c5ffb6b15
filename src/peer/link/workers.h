// Worker threads that do socket I/O and arithmetic for an event loop. Only this file hands work between them and the loop.
//
// Rules of ownership:
//  1. The loop owns all state: links, operations, pools and the protocol. Only the loop calls the functions of this class.
//  2. A job's `work` runs on a worker. From give() until `then` begins or await() returns, it owns exactly what the caller names:
//     one direction of a lane, or the memory of one chunk. The loop does not touch those meanwhile.
//  3. `work` waits for nothing. It makes non-blocking system calls and computes, on about one chunk. So await() is short.
//  4. A job is never cancelled. Code that frees memory, closes a socket or ends an operation first awaits the jobs that use it.
//  5. `then` runs on the loop, also after await(). Both functions are destroyed there, so they may hold buffers of a pool.
//  6. A job can be given again once its `then` has begun.
//
// If `work` throws, the loop rethrows the exception and does not call `then`. Workers sleep when they have no job, block all
// signals, and do not exist in the child of a fork.
#pragma once

#include <condition_variable>
#include <exception>
#include <functional>
#include <memory>
#include <mutex>
#include <thread>
#include <vector>

#include <asio/io_context.hpp>

#include "base/time.h"

namespace pccl::peer {

/// Owns the worker threads of one event loop. Each thread has its own queue of jobs, and starts when it gets its first job.
class Workers final : public asio::execution_context::service {
public:
    /// A Job is a short piece of work for a worker thread, with a callback for its completion.
    struct Job {
        /// This function runs on the worker thread. It must not block.
        std::function<void()> work;
        /// This function runs on the event loop after `work` has returned.
        std::function<void()> then;
        /// Whether the job goes to the front of the worker's queue, because its data is still in that worker's CPU cache.
        bool first = false;

        // The remaining fields are outputs: Workers fills them in.
        std::size_t worker = 0;
        bool done = false;
        Duration took{};
        std::exception_ptr failure;

        // Only Workers uses the last two fields.
        std::shared_ptr<void> keep;
        std::shared_ptr<Job> next_in_queue;
    };
    using JobPtr = std::shared_ptr<Job>;
    static constexpr std::size_t kNone = SIZE_MAX;

    static Workers &of(asio::io_context &io) { return asio::use_service<Workers>(io); }
    explicit Workers(asio::io_context &io) : asio::execution_context::service(io), io_(io) {}
    ~Workers() override { shutdown(); }

    /// Queues `job` for the worker with the index `worker`, and starts that thread if it is not running. If the system cannot
    /// create the thread, the job's `work` runs on the calling thread. `keep` is held until `then` has returned, which saves
    /// the allocation that a function needs to hold it.
    void give(std::size_t worker, const JobPtr &job, std::shared_ptr<void> keep = {});
    /// Returns the index of the worker with the fewest jobs among the first `count`. Among equals, it chooses `preferred`, which
    /// may be kNone, and otherwise the lowest index, so that a light load keeps to a few threads and their caches.
    std::size_t least_busy(std::size_t count, std::size_t preferred) const;
    /// Blocks until the job's `work` has finished. The event loop still calls the job's `then` later.
    void await(const Job &job);
    /// Returns true if `job` is not null and its `work` has not finished. Assertions use it to check that the event loop does not
    /// touch or free memory that a job still owns (rules 2 and 4 above).
    bool is_out(const JobPtr &job);
    /// Calls `then` of each finished job. A worker posts this call to the event loop when it finishes a job. The loop's timer
    /// calls it too, in case the worker had no memory to post it.
    void deliver();

    /// Returns the index of the worker that did the job whose `then` is running now, or kNone outside of a `then`.
    std::size_t delivering() const { return delivering_; }
    /// Returns true if workers have jobs, or had some within the last 2 ms and since rest(). The event loop must then leave the
    /// CPU cores to them.
    bool active() const;
    /// Notes that the calls for which the workers have worked are over, so that no further jobs will follow from them.
    void rest() { jobs_since_rest_ = 0; }
    /// Returns the number of jobs that were given since the last rest().
    std::size_t jobs_since_rest() const { return jobs_since_rest_; }

    static asio::execution_context::id id;

private:
    /// A queue that links the jobs themselves, and thus allocates nothing.
    class Jobs {
    public:
        std::size_t size() const { return size_; }
        void push_front(JobPtr job);
        void push_back(JobPtr job);
        /// Returns null if the queue is empty.
        JobPtr pop_front();

    private:
        JobPtr first_;
        Job *last_ = nullptr;
        std::size_t size_ = 0;
    };

    struct Worker {
        /// This mutex guards `waiting` and `ends`.
        std::mutex mutex;
        std::condition_variable wake;
        Jobs waiting;
        bool ends = false;

        // Only the event loop uses the remaining fields.
        std::thread thread;
        /// Counts this worker's jobs whose `then` has not been called yet.
        std::size_t undelivered = 0;
        /// Whether the system could not create this worker's thread. Its jobs then run on the event loop.
        bool failed = false;
    };

    void shutdown() override;
    void deliver_one(Job &job);
    void serve(Worker &worker);
    void carry_out(JobPtr job);

    asio::io_context &io_;
    std::vector<std::unique_ptr<Worker>> workers_;
    /// Counts the jobs that were passed to give() and whose `then` has not been called yet.
    std::size_t undelivered_ = 0;
    std::size_t jobs_since_rest_ = 0;
    std::size_t delivering_ = kNone;
    Time delivered_at_;

    /// This mutex guards the fields below it, and Job::done of each job that was given.
    std::mutex mutex_;
    std::condition_variable finished_;
    Jobs done_;
    /// Whether a call of deliver() has been posted to the event loop and has not begun yet.
    bool announced_ = false;
};

}  // namespace pccl::peer
