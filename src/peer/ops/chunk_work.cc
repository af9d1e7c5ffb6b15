// See chunk_work.h.
#include "peer/ops/chunk_work.h"

#include <utility>

#include "base/assert.h"

namespace pccl::peer {

void ChunkWork::use(Workers &workers, WorkerChoice &choice, std::function<void()> advanced) {
    workers_ = &workers;
    choice_ = &choice;
    advanced_ = std::move(advanced);
}

void ChunkWork::give(std::function<void()> work, std::function<void()> then) {
    const auto job = std::make_shared<Workers::Job>();
    std::list<Pending> one{{job, std::move(then)}};
    job->work = std::move(work);
    job->then = [this, entry = one.begin()] {
        PCCL_ASSERT(!workers_->is_out(entry->job));
        const Pending done = std::move(*entry);
        pending_.erase(entry);
        choice_->note(done.job->took);
        done.then();
        const auto advanced = advanced_;
        advanced();
    };
    const std::size_t reader = workers_->delivering();  // has just received the chunk
    job->first = reader != Workers::kNone;
    workers_->give(job->first ? reader : workers_->least_busy(choice_->workers(), Workers::kNone), job);
    pending_.splice(pending_.end(), one);
}

/// Its job no longer refers to this object.
ChunkWork::Pending ChunkWork::take_first() {
    Pending first = std::move(pending_.front());
    pending_.pop_front();
    workers_->await(*first.job);
    first.job->then = [] {};
    return first;
}

void ChunkWork::finish() {
    while (!pending_.empty()) {
        if (const Pending first = take_first(); !first.job->failure) first.then();
    }
}

void ChunkWork::drop() {
    while (!pending_.empty())
        take_first();
}

}  // namespace pccl::peer
