// Runs the arithmetic of an operation on its chunks, either at once or on a worker thread (peer/link/workers.h). Only the I/O
// thread uses it.
//
// Each job has two functions. `work` computes: it owns the memory of its chunk in all buffers, and may read the constant fields
// of the operation. `then` runs on the I/O thread afterwards, and records the result.
#pragma once

#include <functional>
#include <list>
#include <memory>
#include <type_traits>

#include "peer/link/worker_choice.h"
#include "peer/link/workers.h"

namespace pccl::peer {

/// Runs the per-chunk computations of one operation, and keeps track of those that worker threads have not completed yet.
class ChunkWork {
public:
    ChunkWork() = default;
    ChunkWork(const ChunkWork &) = delete;
    ChunkWork &operator=(const ChunkWork &) = delete;
    ~ChunkWork() { drop(); }

    /// Allows this operation to use worker threads. `advanced` is called after the `then` callback of each job that a worker has
    /// done, and may destroy this object.
    void use(Workers &workers, WorkerChoice &choice, std::function<void()> advanced);
    /// Returns true if this operation may use worker threads. Otherwise all its work runs at once on the I/O thread.
    bool may_defer() const { return workers_ != nullptr; }
    /// Returns true if run() currently hands work to a worker thread.
    bool defers() const { return workers_ && choice_->hands_over(); }

    /// Runs `work` on the calling thread. If the operation may use workers, the time counts towards the load that enables them.
    template <class Work> void here(Work &&work) const { workers_ ? choice_->work_here(work) : work(); }
    /// Runs a `work` that returns nothing, at once or on a worker thread, and then calls `then` on the I/O thread. `work` is done
    /// even if this call throws for lack of memory.
    template <class Work, class Then>
    requires std::is_void_v<std::invoke_result_t<Work>>
    void run(Work work, Then then) {
        run([work = std::move(work)] { return work(), true; }, [then = std::move(then)](bool) { then(); });
    }
    /// Runs `work`, at once or on a worker thread, and then calls `then` with its result on the I/O thread. `work` is done even
    /// if this call throws for lack of memory.
    template <class Work, class Then> void run(Work work, Then then) {
        decltype(work()) result{};
        if (!defers()) {
            here([&] { result = work(); });
            return then(result);
        }
        try {
            const auto shared = std::make_shared<decltype(result)>();
            give([work, shared] { *shared = work(); }, [then = std::move(then), shared] { then(*shared); });
        } catch (const std::bad_alloc &) {
            work();
            throw;
        }
    }

    /// Returns true if no worker thread is using a chunk of this operation, and no `then` callback is pending.
    bool is_idle() const { return pending_.empty(); }
    /// Waits for all jobs on worker threads, and calls the `then` callback of each that has not thrown. It does not call
    /// `advanced`.
    void finish();
    /// Waits for all jobs on worker threads, and discards their `then` callbacks without calling them.
    void drop();

private:
    struct Pending {
        Workers::JobPtr job;
        std::function<void()> then;
    };
    void give(std::function<void()> work, std::function<void()> then);
    Pending take_first();

    Workers *workers_ = nullptr;
    WorkerChoice *choice_ = nullptr;
    std::function<void()> advanced_;
    std::list<Pending> pending_;
};

}  // namespace pccl::peer
