// See work.h.
#include "work.h"

#include <ATen/core/ivalue.h>
#include <c10/core/StreamGuard.h>

namespace pccl_torch {

namespace {

/// The operations whose callbacks this thread runs, the innermost last.
thread_local std::vector<const Operation *> calling;

/// The backend's own copies write tensors as the library does, in any thread: autograd, inference mode and autocast do not apply.
struct BelowModes {
    c10::impl::ExcludeDispatchKeyGuard keys{c10::autograd_dispatch_keyset_with_ADInplaceOrView | c10::autocast_dispatch_keyset};
    c10::AutoGradMode grad{false};
};

/// No public function of a future shows whether it has callbacks. An explicit instantiation may name private members.
bool any_callback(c10::ivalue::Future &future);
template <auto Mutex, auto Callbacks> struct InsideFuture {
    friend bool any_callback(c10::ivalue::Future &future) {
        const std::lock_guard lock(future.*Mutex);
        return !(future.*Callbacks).empty();
    }
};
template struct InsideFuture<&c10::ivalue::Future::mutex_, &c10::ivalue::Future::callbacks_>;

}  // namespace

void Operation::use(const std::vector<at::Tensor> &inputs, const std::vector<at::Tensor> &outputs) {
    results = outputs;
    const auto note = [&](const std::vector<at::Tensor> &used, auto &spans) {
        for (const at::Tensor &tensor : used) {
            spans.emplace_back(tensor);
            if (!stream_ && !tensor.is_cpu())
                stream_ = c10::impl::VirtualGuardImpl(tensor.device().type()).getStream(tensor.device());
            // MPS has one stream, so it needs no order.
            if (!tensor.is_cpu() && !tensor.is_mps() && std::ranges::count(devices_, tensor.device()) == 0)
                devices_.push_back(tensor.device());
        }
    };
    note(outputs, writes_);
    note(inputs, reads_);
}

bool Operation::has_callbacks() const {
    const std::lock_guard lock(mutex_);
    return future_ && any_callback(*future_);
}

void Operation::start() {
    try {
        const BelowModes below;
        const c10::OptionalStreamGuard on_stream(stream_);
        if (group) group->check_whole();
        launch();
    } catch (...) {
        launch_failure_ = std::current_exception();
    }
    launch = nullptr;
}

bool Operation::claim() {
    const std::lock_guard lock(mutex_);
    return !std::exchange(claimed_, true);
}

bool Operation::finish(const Deadline &deadline) {
    try {
        if (launch_failure_) std::rethrow_exception(launch_failure_);
        while (!waits.empty()) {
            if (!waits.front()(deadline)) return false;
            waits.erase(waits.begin());
        }
        if (after) {
            const BelowModes below;
            const c10::OptionalStreamGuard on_stream(stream_);
            after();
        }
        // Whoever waits may use the results on any stream, and the sources of the copies are freed next.
        if (stream_ && (after || !group)) stream_->synchronize();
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
    if (failure && group && !message) group->note_failure(sequence);
    group.reset();
    if (on_end) on_end();
    c10::intrusive_ptr<c10::ivalue::Future> future;
    std::unique_ptr<at::ThreadLocalState> modes;
    {
        const std::lock_guard lock(mutex_);
        failure_ = failure;
        ended_ = true;
        future = future_;
        modes = std::move(modes_);
        changed_.notify_all();
    }
    const auto complete = [&] {
        if (!future) return;
        const at::ThreadLocalStateGuard as_caller(*modes);
        if (failure)
            future->setError(failure);
        else
            succeed(*future);
    };
    if (order)
        order->retire(*this, std::cref(complete));
    else
        complete();
}

/// The future lets its callbacks and consumers wait for the current streams. The results are complete, so those streams must not
/// be the program's, which can hold the rest of a backward pass.
void Operation::succeed(c10::ivalue::Future &future) const {
    std::vector<c10::Stream> idle;
    try {
        for (const c10::Device device : devices_)
            idle.push_back(c10::impl::VirtualGuardImpl(device.type()).getStreamFromGlobalPool(device, true));
    } catch (const c10::Error &) {  // PyTorch's callbacks need that pool too.
        return future.setError(std::current_exception());
    }
    const c10::MultiStreamGuard on_idle(idle);
    future.markCompleted(c10::IValue(results));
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
    if (order) order->note_future(*this);
    auto modes = std::make_unique<at::ThreadLocalState>();
    {
        const std::lock_guard lock(mutex_);
        if (future_) return future_;
        future_ = c10::make_intrusive<c10::ivalue::Future>(c10::ListType::create(c10::TensorType::get()), devices_);
        over = ended_;
        if (!over) modes_ = std::move(modes);
    }
    if (over && failure_)
        future_->setError(failure_);
    else if (over)
        succeed(*future_);
    return future_;
}

// --------------------------------------------------------------------------------------------------------------------- Order --

const Operation *Order::calling_back() const {
    const auto found = std::find_if(calling.rbegin(), calling.rend(), [&](auto *one) { return one->order.get() == this; });
    return found == calling.rend() ? nullptr : *found;
}

bool Order::submit(const OperationPtr &operation) {
    Lock lock(mutex_);
    const Operation *const caller = calling_back();
    if (!caller) set_fences(lock);
    const std::uint64_t call = !caller ? next_place_++ : (caller->fence_ != 0 ? caller->fence_ : next_place_) - 1;
    operation->place_ = {call, ++submitted_};
    pending_.emplace(operation->place_, operation);
    unlaunched_.emplace(operation->place_, operation.get());
    if (pending_.size() > 1) operation->blocks = false;
    if (caller) {
        lock.unlock();
        release(operation);
        return true;
    }
    if (obstacle(*operation, false)) return false;
    start(*operation, lock);
    return true;
}

void Order::note_future(Operation &operation) {
    const Lock lock(mutex_);
    if (operation.stage_ != Stage::retired && operation.fence_ == 0) unfenced_.emplace(operation.place_, &operation);
}

/// The next call of the program comes after all callbacks that exist now. A future does not report a new callback, so this looks
/// at each pending future that had none.
void Order::set_fences(Lock &lock) {
    // A future that is being completed can have got its first callback just before, and no longer shows it.
    changed_.wait(lock, [&] { return completing_without_callbacks_ == 0; });
    std::erase_if(unfenced_, [&](const auto &entry) {
        Operation &other = *entry.second;
        if (!other.had_callbacks_ && !other.has_callbacks()) return false;
        other.fence_ = next_place_;
        fenced_.emplace(std::pair(other.fence_, other.place_), &other);
        return true;
    });
}

Operation *Order::obstacle(const Operation &operation, bool forced) const {
    const auto counts = [&](const Operation *other) {
        return other != &operation && (!forced || std::ranges::find(calling, other) == calling.end());
    };
    for (auto next = pending_.begin(); operation.barrier && next->first < operation.place_; ++next) {
        if (counts(next->second.get())) return next->second.get();
    }
    for (auto next = fenced_.begin(); next != fenced_.end() && next->first.first <= operation.place_.first; ++next) {
        if (counts(next->second)) return next->second;
    }
    if (const auto &[place, oldest] = *unlaunched_.begin(); place < operation.place_) return oldest;
    return conflict(operation);
}

/// Returns a launched operation that writes memory which this one uses, or that reads memory which this one writes; or null.
Operation *Order::conflict(const Operation &operation) const {
    for (const Span &span : operation.writes_) {
        if (Operation *const writer = writes_.find(span)) return writer;
        if (Operation *const reader = reads_.find(span)) return reader;
    }
    for (const Span &span : operation.reads_) {
        if (Operation *const writer = writes_.find(span)) return writer;
    }
    return nullptr;
}

void Order::start(Operation &operation, Lock &lock) {
    operation.stage_ = Stage::launching;
    lock.unlock();
    operation.start();
    lock.lock();
    operation.stage_ = Stage::launched;
    unlaunched_.erase(operation.place_);
    for (const Span &span : operation.reads_)
        reads_.insert(span, &operation);
    for (const Span &span : operation.writes_)
        writes_.insert(span, &operation);
    changed_.notify_all();
}

void Order::release(const OperationPtr &operation) {
    for (;;) {
        OperationPtr other;  // outlives the lock, because its tensors can need the GIL when they are freed
        Lock lock(mutex_);
        changed_.wait(lock, [&] { return operation->stage_ != Stage::launching; });
        if (operation->stage_ != Stage::held) return;
        Operation *const awaited = obstacle(*operation, true);
        if (!awaited) return start(*operation, lock);
        other = awaited->shared_from_this();
        const Stage seen = other->stage_;
        lock.unlock();
        if (seen < Stage::launched)
            release(other);
        else
            settle(other);
        lock.lock();
        changed_.wait(lock, [&] { return other->stage_ != seen; });
    }
}

void Order::settle(const OperationPtr &operation) {
    release(operation);
    if (operation->claim()) (void)operation->finish(Deadline(operation->timeout));
}

bool Order::is_held(const Operation &operation) {
    const Lock lock(mutex_);
    return operation.stage_ == Stage::held;
}

void Order::retire(Operation &operation, const std::function<void()> &complete) {
    Lock lock(mutex_);
    operation.had_callbacks_ = operation.has_callbacks();
    operation.stage_ = Stage::completing;
    completing_without_callbacks_ += operation.had_callbacks_ ? 0 : 1;
    for (const Span &span : operation.reads_)
        reads_.erase(span, &operation);
    for (const Span &span : operation.writes_)
        writes_.erase(span, &operation);
    changed_.notify_all();
    lock.unlock();
    calling.push_back(&operation);
    try {
        complete();
    } catch (const std::exception &error) {  // the program has completed the future itself
        TORCH_WARN("pccl: cannot complete the future of ", operation.name, ": ", error.what());
    }
    calling.pop_back();
    lock.lock();
    operation.stage_ = Stage::retired;
    completing_without_callbacks_ -= operation.had_callbacks_ ? 0 : 1;
    unfenced_.erase(operation.place_);
    fenced_.erase({operation.fence_, operation.place_});
    pending_.erase(Place(operation.place_));
    changed_.notify_all();
    while (!unlaunched_.empty()) {  // the held operations that are free now run at the same time
        Operation &next = *unlaunched_.begin()->second;
        if (next.stage_ != Stage::held || obstacle(next, false)) return;
        start(next, lock);
    }
}

// ------------------------------------------------------------------------------------------------------------------ Finisher --

void Finisher::add(OperationPtr operation) {
    if (operation->message) return add_message(operation);
    const std::lock_guard lock(mutex_);
    collectives_.push_back(std::move(operation));
    if (!collective_thread_.joinable()) collective_thread_ = std::thread([this] { finish_collectives(); });
    changed_.notify_all();
}

void Finisher::add_message(const OperationPtr &operation) {
    struct Watch {
        std::shared_ptr<Messages> messages;
        /// The library's thread must not free the operation, whose tensors can need the GIL.
        std::weak_ptr<Operation> operation;
    };
    const auto on_end = [](void *context) {
        const std::unique_ptr<Watch> watch(static_cast<Watch *>(context));
        const std::lock_guard lock(watch->messages->mutex);
        if (watch->messages->is_over) return;
        watch->messages->ended.push_back(watch->operation.lock());
        watch->messages->changed.notify_all();
    };
    {
        const std::lock_guard lock(messages_->mutex);
        messages_->open.insert(operation);
        if (!message_thread_.joinable()) message_thread_ = std::thread(&Finisher::finish_messages, messages_);
    }
    auto *const watch = new Watch{messages_, operation};
    if (!operation->watch || operation->watch(on_end, watch) != pcclSuccess) on_end(watch);
}

Finisher::~Finisher() {
    {
        const std::scoped_lock lock(mutex_, messages_->mutex);
        over_ = true;
        messages_->is_over = true;
        changed_.notify_all();
        messages_->changed.notify_all();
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
    for (;;) {
        OperationPtr next;
        {
            std::unique_lock lock(mutex_);
            changed_.wait(lock, [&] { return over_ || !collectives_.empty(); });
            if (collectives_.empty()) return;
            next = std::move(collectives_.front());
            collectives_.pop_front();
        }
        next->order->settle(next);
    }
}

void Finisher::finish_messages(const std::shared_ptr<Messages> &messages) {
    for (bool is_over = false; !is_over;) {
        std::vector<OperationPtr> due;
        {
            std::unique_lock lock(messages->mutex);
            messages->changed.wait(lock, [&] { return messages->is_over || !messages->ended.empty(); });
            due.swap(messages->ended);
            is_over = messages->is_over;
            if (is_over) due.assign(messages->open.begin(), messages->open.end());
            for (const OperationPtr &operation : due)
                messages->open.erase(operation);
        }
        for (const OperationPtr &operation : due) {
            if (!operation->finish(Deadline(Milliseconds(0)))) operation->give_up();
        }
    }
}

// ---------------------------------------------------------------------------------------------------------------------- Work --

Work::Work(OperationPtr operation, std::shared_ptr<Finisher> finisher, int rank, c10d::OpType type, const char *title,
           const std::optional<std::vector<at::Tensor>> &inputs, std::uint64_t sequence)
    : c10d::Work(rank, type, title, inputs), operation_(std::move(operation)), finisher_(std::move(finisher)),
      group_(operation_->group), sequence_(sequence) {
    operation_->on_end = std::exchange(recordFunctionEndCallback_, nullptr);
}

/// A program that drops a message after a timeout takes it for failed, and may repeat it. It could still arrive, so the group
/// ends.
Work::~Work() {
    hand_over();
    if (const auto group = has_timed_out_ ? group_.lock() : nullptr)
        group->abort("the process group has ended: " + operation_->name + " has timed out waiting for " + operation_->awaited);
}

/// Makes sure that the operation ends without a call of wait().
void Work::hand_over() {
    if (!finisher_ || operation_->ended()) return;
    if (operation_->message) {
        if (operation_->claim()) finisher_->add(operation_);
    } else if (operation_->order->calling_back()) {  // the callback can wait for the future, and blocks the Finisher
        operation_->order->settle(operation_);
    } else if (!operation_->queued.exchange(true)) {
        finisher_->add(operation_);
    }
}

bool Work::isCompleted() {
    hand_over();
    if (!operation_->ended()) return false;
    has_timed_out_ = false;
    return true;
}

bool Work::wait(std::chrono::milliseconds timeout) {
    const Deadline deadline(timeout == kNoTimeout ? operation_->timeout : timeout);
    const auto &order = operation_->order;
    const bool in_callback = order && order->calling_back();
    if (in_callback) order->release(operation_);
    const bool mine = (in_callback || !operation_->queued) && operation_->claim();  // the Finisher runs callbacks in order
    if (!(mine ? operation_->finish(deadline) : operation_->await(deadline))) {
        if (mine) finisher_->add(operation_);  // the wait ends, but the message may still arrive
        has_timed_out_ = operation_->message;
        const bool is_held = order && order->is_held(*operation_);
        if (is_held) abort();  // it must not start after its failure
        // Without a shorter timeout of its own, this wait ends just before that of the thread that finishes the collective.
        const auto group = order && (is_held || timeout == kNoTimeout) ? group_.lock() : nullptr;
        if (group) group->timed_out(operation_->name, deadline);
        timed_out(operation_->name, deadline, operation_->awaited);
    }
    has_timed_out_ = false;
    finisher_.reset();
    if (const std::exception_ptr failure = operation_->failure()) std::rethrow_exception(failure);
    return true;
}

void Work::abort() {
    if (const auto group = group_.lock(); group && !operation_->ended()) group->abort();
}

c10::intrusive_ptr<c10::ivalue::Future> Work::getFuture() {
    auto future = operation_->future();
    hand_over();
    return future;
}

}  // namespace pccl_torch
