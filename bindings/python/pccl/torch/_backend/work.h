// An operation of a process group in flight, and PyTorch's handle of it.
//
// The first thread that waits finishes the operation: the one that calls Work::wait() or, if the program asks for a future or
// drops the handle, a thread of the group. So a blocking call costs no change of threads.
//
// Order decides when a collective starts.
#pragma once

#include <condition_variable>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <thread>
#include <vector>

#include <ATen/ThreadLocalState.h>

#include <torch/csrc/distributed/c10d/Work.hpp>

#include "elements.h"
#include "group.h"
#include "span_index.h"

namespace pccl_torch {

class Order;

/// Keeps its tensors and its group until it has ended.
class Operation : public std::enable_shared_from_this<Operation> {
public:
    /// Waits for one call of the library, and throws if it has failed. False: a message that has not arrived at the deadline,
    /// which can be awaited again.
    using Wait = std::function<bool(const Deadline &deadline)>;

    std::shared_ptr<Group> group;
    std::vector<at::Tensor> tensors;  ///< that the library uses
    std::vector<at::Tensor> results;
    std::function<void()> launch;  ///< reads the inputs, and starts the library's calls
    std::vector<Wait> waits;
    /// Makes the library call `ended` once the message has its outcome. It is empty if the message had its outcome at its launch.
    std::function<pcclResult_t(void (*ended)(void *), void *context)> watch;
    std::function<void()> after;  ///< copies results to where the program wants them
    std::function<void()> on_end;
    std::string name;                         ///< for error texts
    std::string awaited = "the other ranks";  ///< for the text of a timeout
    Milliseconds timeout{};
    bool message = false;  ///< a send or a receive: depends on the order of no other operation
    int source = -1;       ///< of a received message
    std::uint64_t sequence = 0;
    std::shared_ptr<Order> order;  ///< null for a message
    bool barrier = false;
    /// Its launch returns only when the library's call has ended. Order clears this unless no other operation is pending.
    bool blocks = false;
    std::atomic<bool> queued{false};  ///< a collective that was given to the Finisher

    /// Notes the tensors of the program that the operation reads and writes.
    void use(const std::vector<at::Tensor> &inputs, const std::vector<at::Tensor> &outputs);
    /// Runs `launch`. Its exception becomes the failure of the operation.
    void start();
    const std::exception_ptr &launch_failure() const { return launch_failure_; }
    /// True for the one caller that must call finish().
    bool claim();
    /// Waits for the library. Returns false if a message has not arrived by then.
    bool finish(const Deadline &deadline);
    /// Waits for another thread that finishes it. False: the deadline has passed.
    bool await(const Deadline &deadline);
    /// The process group ends before this message: its failure.
    void give_up();
    bool ended() const;
    std::exception_ptr failure() const;
    c10::intrusive_ptr<c10::ivalue::Future> future();

private:
    friend class Order;
    enum class Stage { held, launching, launched, completing, retired };

    void end(std::exception_ptr failure);
    void succeed(c10::ivalue::Future &future) const;
    bool has_callbacks() const;

    c10::SmallVector<Span, 2> reads_, writes_;
    std::optional<c10::Stream> stream_;  ///< of the caller; none for host memory
    std::vector<c10::Device> devices_;   ///< The future names these GPUs, so that PyTorch orders its callbacks and consumers.
    std::exception_ptr launch_failure_;

    // The mutex of the Order guards these four.
    Stage stage_ = Stage::held;
    /// The number of the program's call that it belongs to, and the count of all operations before it.
    std::pair<std::uint64_t, std::uint64_t> place_;
    std::uint64_t fence_ = 0;  ///< the place of the first call that was made after the future got a callback; 0: none
    bool had_callbacks_ = false;

    mutable std::mutex mutex_;
    std::condition_variable changed_;
    bool claimed_ = false, ended_ = false;
    std::exception_ptr failure_;
    c10::intrusive_ptr<c10::ivalue::Future> future_;
    std::unique_ptr<at::ThreadLocalState> modes_;  ///< of the thread that asked for the future, for the callbacks
};
using OperationPtr = std::shared_ptr<Operation>;

/// Starts the collectives of a group in an order that is the same at all ranks. Thread-safe.
///
/// A callback runs inside Future::then() if its collective has ended by then, and otherwise later in another thread. The calls
/// that it makes get the same place in both cases: that of then(). So a collective is held until the callbacks that were added
/// before it have returned. It is also held while an earlier one uses its memory, and a barrier until all earlier ones have
/// ended. Holding does not block the caller, unless the caller is a callback.
class Order {
public:
    /// Starts the operation, or returns false: it is held, and the caller must give it to the Finisher.
    bool submit(const OperationPtr &operation);
    /// Returns when the operation has started. Finishes the operations that it is held for.
    void release(const OperationPtr &operation);
    /// Starts and finishes the operation, unless another thread finishes it.
    void settle(const OperationPtr &operation);
    bool is_held(const Operation &operation);
    /// The operation has got a future, to which the program can add callbacks.
    void note_future(Operation &operation);
    /// The operation no longer uses its tensors. `complete` completes its future, which runs the callbacks.
    void retire(Operation &operation, const std::function<void()> &complete);
    /// The operation of this group whose callback the calling thread runs; null: none.
    const Operation *calling_back() const;

private:
    using Lock = std::unique_lock<std::mutex>;
    using Stage = Operation::Stage;

    void set_fences(Lock &lock);
    /// An operation that this one must wait for; null: none. `forced`: except those whose callbacks this thread runs.
    Operation *obstacle(const Operation &operation, bool forced) const;
    Operation *conflict(const Operation &operation) const;
    void start(Operation &operation, Lock &lock);

    std::mutex mutex_;
    std::condition_variable changed_;
    using Place = decltype(Operation::place_);
    /// Has the operations that have not retired. The other tables have parts of them.
    std::map<Place, OperationPtr> pending_;
    /// Has those that are held or launching.
    std::map<Place, Operation *> unlaunched_;
    /// Has those with a future and without a fence.
    std::map<Place, Operation *> unfenced_;
    /// Has those with a fence, by that fence.
    std::map<std::pair<std::uint64_t, Place>, Operation *> fenced_;
    /// These two have the memory of the launched operations.
    SpanIndex<Operation> reads_;
    SpanIndex<Operation> writes_;
    /// Counts the operations that are completing, and had no callbacks when that began.
    std::size_t completing_without_callbacks_ = 0;
    std::uint64_t next_place_ = 1;
    std::uint64_t submitted_ = 0;
};

/// Two threads that finish operations nobody waits for: collectives in their order, and messages in any.
class Finisher {
public:
    Finisher() = default;
    /// Finishes all that is left.
    ~Finisher();
    /// The caller has claimed a message, and has not claimed a collective.
    void add(OperationPtr operation);

private:
    /// The thread of messages and the library's calls of `Operation::watch` share this, and both can outlive the Finisher.
    struct Messages {
        std::mutex mutex;
        std::condition_variable changed;
        std::set<OperationPtr> open;
        /// Has the open messages that have their outcome.
        std::vector<OperationPtr> ended;
        bool is_over = false;
    };

    void add_message(const OperationPtr &operation);
    void finish_collectives();
    static void finish_messages(const std::shared_ptr<Messages> &messages);

    std::mutex mutex_;
    std::condition_variable changed_;
    std::deque<OperationPtr> collectives_;
    const std::shared_ptr<Messages> messages_ = std::make_shared<Messages>();
    std::thread collective_thread_, message_thread_;
    bool over_ = false;
};

class Work final : public c10d::Work {
public:
    Work(OperationPtr operation, std::shared_ptr<Finisher> finisher, int rank, c10d::OpType type, const char *title,
         const std::optional<std::vector<at::Tensor>> &inputs, std::uint64_t sequence);
    ~Work() override;

    bool isCompleted() override;
    bool isSuccess() const override { return operation_->ended() && !operation_->failure(); }
    std::exception_ptr exception() const override { return operation_->failure(); }
    int sourceRank() const override { return operation_->source; }
    std::vector<at::Tensor> result() override { return operation_->results; }
    void synchronize() override { wait(kNoTimeout); }
    bool wait(std::chrono::milliseconds timeout) override;
    void abort() override;
    c10::intrusive_ptr<c10::ivalue::Future> getFuture() override;
    std::uint64_t getSequencenumber() const override { return sequence_; }

private:
    void hand_over();

    OperationPtr operation_;
    std::shared_ptr<Finisher> finisher_;
    std::weak_ptr<Group> group_;
    std::uint64_t sequence_;
    /// A wait for this message has timed out, and the program has not seen it end since.
    std::atomic<bool> has_timed_out_{false};
};

}  // namespace pccl_torch
