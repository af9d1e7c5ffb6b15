// See lane_job.h.
#include "peer/link/lane_job.h"

#include <utility>

namespace pccl::peer {

void LaneJob::use(Workers &workers, WorkerChoice &choice) {
    workers_ = &workers;
    choice_ = &choice;
}

void LaneJob::stop() {
    await();
    choice_ = nullptr;
}

void LaneJob::give(std::shared_ptr<void> lane, Prefers prefers, std::function<void()> work, std::function<void()> then) {
    PCCL_ASSERT(!is_given_);
    const std::size_t with_payload = prefers == Prefers::delivering_worker ? workers_->delivering() : Workers::kNone;
    worker_ = workers_->least_busy(choice_->workers(), with_payload != Workers::kNone ? with_payload : worker_);
    if (!job_) job_ = std::make_shared<Workers::Job>();
    job_->work = std::move(work);
    job_->then = [this] { continue_after_job(); };
    job_->first = worker_ == with_payload;
    then_ = std::move(then);
    workers_->give(worker_, job_, std::move(lane));
    is_given_ = true;
}

void LaneJob::await() {
    if (is_given_) workers_->await(*job_);
}

void LaneJob::continue_after_job() {
    is_given_ = false;
    const std::function<void()> then = std::exchange(then_, {});
    if (!choice_) return;
    choice_->note(job_->took);
    then();
}

}  // namespace pccl::peer
