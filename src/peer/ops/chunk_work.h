// The arithmetic of an operation on its chunks: done at once, or by a worker (peer/link/workers.h). I/O thread only.
//
// `work` owns the memory of its chunk in all buffers. It may read what is constant in the operation. `then` notes the result.
#pragma once

#include <functional>
#include <list>
#include <memory>
#include <type_traits>

#include "peer/link/worker_choice.h"
#include "peer/link/workers.h"

namespace pccl::peer {

class ChunkWork {
public:
    ChunkWork() = default;
    ChunkWork(const ChunkWork &) = delete;
    ChunkWork &operator=(const ChunkWork &) = delete;
    ~ChunkWork() { drop(); }

    /// `advanced` is called after each `then` that followed a worker's work. It may destroy this object.
    void use(Workers &workers, WorkerChoice &choice, std::function<void()> advanced);
    /// False: all work of this operation is done at once.
    bool may_defer() const { return workers_ != nullptr; }
    bool defers() const { return workers_ && choice_->hands_over(); }

    template <class Work> void here(Work &&work) const { workers_ ? choice_->work_here(work) : work(); }
    /// Calls `then` with the result of `work`, if that has one. The work is done even if this throws.
    template <class Work, class Then>
        requires std::is_void_v<std::invoke_result_t<Work>>
    void run(Work work, Then then) {
        run([work = std::move(work)] { return work(), true; }, [then = std::move(then)](bool) { then(); });
    }
    template <class Work, class Then> void run(Work work, Then then) {
        decltype(work()) result{};
        if (!defers()) {
            here([&] { result = work(); });
            return then(result);
        }
        try {
            const auto shared = std::make_shared<decltype(result)>();
            give([work, shared] { *shared = work(); }, [then, shared] { then(*shared); });
        } catch (const std::bad_alloc &) {
            work();
            throw;
        }
    }

    /// True if no job owns a chunk, and no `then` is to come.
    bool is_idle() const { return pending_.empty(); }
    /// Waits for all work, and calls each `then`, but not `advanced`.
    void finish();
    /// Waits for all work, and calls nothing.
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
