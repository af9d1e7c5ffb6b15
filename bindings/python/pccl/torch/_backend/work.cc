// See work.h.
#include "work.h"

#include <ATen/core/ivalue.h>

namespace pccl_torch {

namespace {

/// How long the thread of messages waits for one of them before it looks at the next.
constexpr Milliseconds kLook{2};

/// The Finisher whose collectives this thread finishes, if any.
thread_local const Finisher *served = nullptr;

}  // namespace

bool Operation::claim() {
    const std::lock_guard lock(mutex_);
    return !std::exchange(claimed_, true);
}

bool Operation::finish(const Deadline &deadline) {
    try {
        while (!waits.empty()) {
            if (!waits.front()(deadline)) return false;
            waits.erase(waits.begin());
        }
        if (after) after();
        end(nullptr);
    } catch (...) {
        const std::exception_ptr failure = std::current_exception();
        for (const Wait &wait : waits) {  // the library uses the tensors of the other calls as long as they run
            try {
                (void)wait(deadline);
            } catch (...) {
            }
        }
        end(failure);
    }
    return true;
}

void Operation::end(std::exception_ptr failure) {
    waits.clear();
    after = nullptr;
    tensors.clear();
    group.reset();
    if (on_end) on_end();
    c10::intrusive_ptr<c10::ivalue::Future> future;
    {
        const std::lock_guard lock(mutex_);
        failure_ = failure;
        ended_ = true;
        future = future_;
        changed_.notify_all();
    }
    if (!future) return;
    if (failure)
        future->setError(failure);
    else
        future->markCompleted(c10::IValue(results));
}

void Operation::give_up() {
    group->keep(std::make_shared<std::vector<at::Tensor>>(tensors));
    end(std::make_exception_ptr(std::runtime_error(name + " had not ended when the process group was destroyed")));
}

bool Operation::await(const Deadline &deadline) {
    std::unique_lock lock(mutex_);
    return changed_.wait_until(lock, deadline.at, [&] { return ended_; });
}

bool Operation::ended() const {
    const std::lock_guard lock(mutex_);
    return ended_;
}

std::exception_ptr Operation::failure() const {
    const std::lock_guard lock(mutex_);
    return failure_;
}

c10::intrusive_ptr<c10::ivalue::Future> Operation::future() {
    bool over = false;
    {
        const std::lock_guard lock(mutex_);
        if (future_) return future_;
        future_ = c10::make_intrusive<c10::ivalue::Future>(c10::ListType::create(c10::TensorType::get()));
        over = ended_;
    }
    if (over && failure_)
        future_->setError(failure_);
    else if (over)
        future_->markCompleted(c10::IValue(results));
    return future_;
}

// ------------------------------------------------------------------------------------------------------------------ Finisher --

void Finisher::add(OperationPtr operation) {
    if (served == this && !operation->message) {  // the callback of a future can wait for the collective that it launches
        (void)operation->finish(Deadline(operation->timeout));
        return;
    }
    const std::lock_guard lock(mutex_);
    if (operation->message) {
        messages_.push_back(std::move(operation));
        if (!message_thread_.joinable()) message_thread_ = std::thread([this] { finish_messages(); });
    } else {
        collectives_.push_back(std::move(operation));
        if (!collective_thread_.joinable()) collective_thread_ = std::thread([this] { finish_collectives(); });
    }
    changed_.notify_all();
}

Finisher::~Finisher() {
    {
        const std::lock_guard lock(mutex_);
        over_ = true;
        changed_.notify_all();
    }
    for (std::thread *const thread : {&collective_thread_, &message_thread_}) {
        if (!thread->joinable()) continue;
        if (thread->get_id() == std::this_thread::get_id())
            thread->detach();  // the last handle was dropped by a callback of a future
        else
            thread->join();
    }
}

void Finisher::finish_collectives() {
    served = this;
    for (;;) {
        OperationPtr next;
        {
            std::unique_lock lock(mutex_);
            changed_.wait(lock, [&] { return over_ || !collectives_.empty(); });
            if (collectives_.empty()) return;
            next = std::move(collectives_.front());
            collectives_.pop_front();
        }
        (void)next->finish(Deadline(next->timeout));
    }
}

void Finisher::finish_messages() {
    for (;;) {
        std::list<OperationPtr> now;
        {
            std::unique_lock lock(mutex_);
            changed_.wait(lock, [&] { return over_ || !messages_.empty(); });
            if (messages_.empty()) return;
            now.swap(messages_);
        }
        now.remove_if([](const OperationPtr &operation) { return operation->finish(Deadline(kLook)); });
        const std::lock_guard lock(mutex_);
        if (over_) {  // nobody waits for them
            for (const OperationPtr &operation : now)
                operation->give_up();
            now.clear();
        }
        messages_.splice(messages_.begin(), now);
    }
}

// ---------------------------------------------------------------------------------------------------------------------- Work --

Work::Work(OperationPtr operation, std::shared_ptr<Finisher> finisher, int rank, c10d::OpType type, const char *title,
           const std::optional<std::vector<at::Tensor>> &inputs, std::uint64_t sequence)
    : c10d::Work(rank, type, title, inputs), operation_(std::move(operation)), finisher_(std::move(finisher)),
      sequence_(sequence) {
    operation_->on_end = std::exchange(recordFunctionEndCallback_, nullptr);
}

Work::~Work() {
    if (finisher_ && operation_->claim()) finisher_->add(operation_);
}

bool Work::isCompleted() {
    if (finisher_ && operation_->claim()) finisher_->add(operation_);
    return operation_->ended();
}

bool Work::wait(std::chrono::milliseconds timeout) {
    const Deadline deadline(timeout == kNoTimeout ? operation_->timeout : timeout);
    const bool mine = operation_->claim();
    if (!(mine ? operation_->finish(deadline) : operation_->await(deadline))) {
        if (mine) finisher_->add(operation_);  // the wait ends, but the message may still arrive
        timed_out(operation_->name, deadline);
    }
    finisher_.reset();
    if (const std::exception_ptr failure = operation_->failure()) std::rethrow_exception(failure);
    return true;
}

void Work::abort() {
    if (const auto group = operation_->group) group->abort();
}

c10::intrusive_ptr<c10::ivalue::Future> Work::getFuture() {
    auto future = operation_->future();
    if (finisher_ && operation_->claim()) finisher_->add(operation_);
    return future;
}

}  // namespace pccl_torch
