// The threads that move and compute bytes for an event loop. This is the only file that hands work between them and the loop.
//
// Rules of ownership:
//  1. The loop owns all state: links, operations, pools and the protocol. Only the loop calls the functions of this class.
//  2. A job's `work` runs on a worker. From give() until `then` begins or await() returns, it owns exactly what its giver names:
//     a lane's stream and frames, or the memory of one chunk. The loop does not touch those meanwhile.
//  3. `work` waits for nothing. It makes non-blocking system calls and computes, on about one chunk. So await() is short.
//  4. A job is never cancelled. Whoever frees memory, closes a socket or ends an operation first awaits the jobs that use it.
//  5. `then` runs on the loop, also after await(). Both functions are destroyed there, so they may hold buffers of a pool.
//  6. A worker runs one job at a time, so jobs that share a stream go to one worker.
//
// An exception of `work` is thrown by the loop, in place of `then`. Workers sleep when they have no job, take no signal, and do
// not exist in the child of a fork.
#pragma once

#include <condition_variable>
#include <exception>
#include <functional>
#include <list>
#include <memory>
#include <mutex>
#include <thread>
#include <vector>

#include <asio/io_context.hpp>

#include "base/time.h"

namespace pccl::peer {

class Workers final : public asio::execution_context::service {
public:
    struct Job {
        std::function<void()> work, then;
        bool first = false;  ///< goes before the jobs that wait, because its bytes are in the worker's cache

        // Written by the worker.
        std::size_t worker = 0;
        bool done = false;
        Duration took{};
        std::exception_ptr failure;
    };
    using JobPtr = std::shared_ptr<Job>;
    static constexpr std::size_t kNone = SIZE_MAX;

    static Workers &of(asio::io_context &io) { return asio::use_service<Workers>(io); }
    explicit Workers(asio::io_context &io) : asio::execution_context::service(io), io_(io) {}
    ~Workers() override { shutdown(); }

    /// Starts the worker with this number if it does not run. If the system gives no thread, the work is done here.
    void give(std::size_t worker, const JobPtr &job);
    /// Returns when the job's work has been done.
    void await(const Job &job);
    /// True while the job, which may be null, owns what its giver has named. For assertions of rules 2 and 4.
    bool is_out(const JobPtr &job);
    /// Calls `then` of the jobs that are done. Workers have the loop call this; the timer does too, in case they had no memory.
    void deliver();

    /// During `then`: the worker that has done the job. Otherwise kNone.
    std::size_t delivering() const { return delivering_; }
    /// True if workers have, or have just had, jobs. The loop must then leave the cores to them.
    bool active() const;

    static asio::execution_context::id id;

private:
    using Jobs = std::list<JobPtr>;
    struct Worker {
        Jobs waiting;
        std::condition_variable wake;
        std::thread thread;
        bool failed = false;  ///< the system gave no thread
    };

    void shutdown() override;
    void serve(Worker &worker);
    void carry_out(Jobs &one);

    asio::io_context &io_;
    std::vector<std::unique_ptr<Worker>> workers_;
    std::size_t undelivered_ = 0, delivering_ = kNone;
    Time delivered_at_;

    std::mutex mutex_;  ///< guards the following, each Worker::waiting and each Job::done
    std::condition_variable finished_;
    Jobs done_;
    bool announced_ = false;  ///< a call of deliver() is posted
    bool ends_ = false;
};

}  // namespace pccl::peer
