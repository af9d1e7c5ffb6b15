// Lends one direction of a lane to a worker thread (workers.h). I/O thread only.
//
// A direction has at most one job at a time. The job owns that direction's half of the stream and its frames until the event loop
// continues after it. The two directions of a lane share nothing, so their jobs can run on two workers at once.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>

#include "base/assert.h"
#include "peer/link/worker_choice.h"
#include "peer/link/workers.h"

namespace pccl::peer {

/// Gives the work of one direction of a lane to workers, one job after the other. The jobs reuse one object.
class LaneJob {
public:
    /// Names the worker that a job should have if no other worker is less busy.
    enum class Prefers {
        /// The worker of the previous job has the stream's buffers in its cache.
        previous_worker,
        /// The worker whose job is being delivered has just read or computed the payload, and has it in its cache.
        delivering_worker,
    };

    /// Allows jobs. Both objects must exist until stop().
    void use(Workers &workers, WorkerChoice &choice);
    /// Waits for the job, if there is one. The event loop does not continue after that job, and there are no further jobs.
    void stop();

    /// Returns true if bulk frames should currently go to a worker.
    bool hands_over() const { return choice_ && choice_->hands_over(); }
    /// Returns true from give() until the event loop continues after the job.
    bool is_given() const { return is_given_; }
    /// Returns true if a worker has ever had a job of this direction.
    bool was_given() const { return worker_ != Workers::kNone; }

    /// Runs `work` on a worker, and afterwards `then` on the event loop. `lane` owns this object, and is kept alive until then.
    void give(std::shared_ptr<void> lane, Prefers prefers, std::function<void()> work, std::function<void()> then);
    /// Blocks until the worker has finished the job, if there is one. The event loop still continues after the job later.
    void await();

    /// Runs `work` on the calling thread. The time for bulk frames counts towards the load that enables workers.
    template <class Work> void work_here(bool is_bulk, Work &&work) {
        PCCL_ASSERT(!is_given_);
        if (is_bulk && choice_) return choice_->work_here(work);
        work();
    }

private:
    void continue_after_job();

    Workers *workers_ = nullptr;
    /// This is null if the lane uses no workers, and after stop().
    WorkerChoice *choice_ = nullptr;
    Workers::JobPtr job_;
    std::function<void()> then_;
    /// The index of the worker that had the last job.
    std::size_t worker_ = Workers::kNone;
    bool is_given_ = false;
};

}  // namespace pccl::peer
