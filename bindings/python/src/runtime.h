// The Python side of every call into the library: the GIL, signals, deadlines, forks, and the end of the interpreter.
//
// The GIL guards all state here and in the classes that use it, except atomic members. A blocking call releases the
// GIL; twenty times a second the library asks this thread's wait hook, which runs Python's signal handlers and looks at the
// deadline. If a handler raises (KeyboardInterrupt) or the time is over, the call is aborted.
#pragma once

#include <nanobind/nanobind.h>

#include <atomic>
#include <chrono>
#include <optional>
#include <string>
#include <utility>

#include <pccl/extend.h>
#include <pccl/pccl.h>

#include "peer/transfer/wait_hook.h"

namespace pccl_python {

namespace nb = nanobind;

/// Raises pccl.PCCLError.
[[noreturn]] void raise(pcclResult_t result, const char *function, const std::string &why, uint32_t reason = 0);
/// Raises with pcclGetLastError() as the reason, unless `result` is pcclSuccess.
void check(pcclResult_t result, const char *function);
/// Makes a call without the GIL, and checks its result. Python handles signals only after the call has returned.
template <class F> void check_without_gil(const char *function, F &&call) {
    pcclResult_t result = pcclSuccess;
    {
        const nb::gil_scoped_release release;
        result = std::forward<F>(call)();
    }
    check(result, function);
}

/// Adds handlers for the end of the interpreter and for forks. Once, at import.
void watch_process();

/// An object of the library. It exists until it is closed, its last reference is dropped, or the interpreter ends.
class Resource {
public:
    Resource();
    virtual ~Resource();
    Resource(const Resource &) = delete;
    Resource &operator=(const Resource &) = delete;

    /// True in a fork of the process that made this. A fork has neither the threads nor the connections.
    bool is_forked() const;
    /// Raises PCCLError if this is closed, if this process is a fork, or if the interpreter is ending.
    void check_usable(const char *function) const;
    bool closed() const { return closed_; }
    /// Closes the resources that depend on this, ends blocked calls, and frees the handle when none is left. Waits for that,
    /// unless a signal handler calls this during a blocked call. A second call does nothing.
    void close();
    /// Replaces the remedy in the error of later calls on the closed resource.
    void explain_closing(const std::string &remedy) { remedy_ = remedy; }

    /// While it exists, the handle is not freed. For calls that release the GIL and do not wait for peers.
    class Use {
    public:
        explicit Use(Resource &resource) : resource_(resource) { ++resource_.calls_; }
        ~Use() { resource_.leave(); }
        Use(const Use &) = delete;
        Use &operator=(const Use &) = delete;

    private:
        Resource &resource_;
    };

protected:
    /// This resource's handle uses that of `other`, which is therefore freed later. Closing `other` closes this resource.
    void depend_on(Resource &other);
    /// As check_usable(), but accepts a closed resource. Waits while another thread frees the handle.
    void check_readable(const char *function) const;
    bool is_released() const { return state_ == State::released; }

    virtual const char *kind() const = 0;
    /// The Python object of this.
    virtual nb::object self() = 0;
    /// Called about twenty times a second during a blocking call, and once at its end. With the GIL.
    virtual void show_progress(bool /*ended*/) {}
    /// Makes blocked calls return soon. Any thread, no GIL.
    virtual void interrupt_calls() {}
    /// Frees the handle, which no call uses. Called without the GIL.
    virtual void release() = 0;
    /// Called after release(), with the GIL.
    virtual void released() {}

private:
    friend class BlockingCall;
    friend void end_all();
    enum class State { open, releasing, released };

    void check_process(const char *function) const;
    void close_dependents();
    void interrupt();
    void leave();
    void give_back();

    const int generation_;
    const int process_;
    std::atomic<bool> closed_{false};
    std::string remedy_ = "Make a new one";
    State state_ = State::open;
    int calls_ = 0;  ///< calls without the GIL, and resources that depend on this
    Resource *depends_on_ = nullptr;
};

using Deadline = std::optional<std::chrono::steady_clock::time_point>;
/// Converts a timeout in seconds to a deadline. Raises ValueError if it is negative.
Deadline deadline_after(std::optional<double> timeout);

/// Lets other threads run for a moment, in loops that wait for one of them. Raises the exception of a signal handler.
void wait_briefly();

/// The result of a blocking call.
struct Outcome {
    pcclResult_t result = pcclSuccess;
    std::string why;
    bool raised = false;  ///< a signal handler raised; Python's error indicator is set
    bool timed_out = false;
    uint32_t reason = 0;  ///< from pcclGetLastErrorReason

    /// Raises the exception of a signal handler, PCCLTimeoutError, or PCCLError for a failed call. Without `also_failures`, the
    /// caller handles a failed call.
    void check(const char *function, bool also_failures = true) const;
};

/// Puts the thread's wait hook aside while Python code runs inside a blocking call. That code can call the backend of
/// torch.distributed, which must neither run this hook nor clear it for the rest of the call.
class WithoutWaitHook {
public:
    WithoutWaitHook() : hook_(std::exchange(pccl::peer::wait_hook(), {})) {}
    ~WithoutWaitHook() { pccl::peer::wait_hook() = hook_; }
    WithoutWaitHook(const WithoutWaitHook &) = delete;
    WithoutWaitHook &operator=(const WithoutWaitHook &) = delete;

private:
    const pccl::peer::WaitHook hook_;
};

/// Releases the GIL while a thread is in a blocking call. The thread's wait hook uses it to handle signals and the deadline.
class BlockingCall {
public:
    BlockingCall(Resource &resource, Deadline deadline);
    ~BlockingCall();
    BlockingCall(const BlockingCall &) = delete;
    BlockingCall &operator=(const BlockingCall &) = delete;

    bool raised() const { return raised_; }
    bool timed_out() const { return timed_out_; }

private:
    friend class Resource;
    static void on_wait(void *self);
    void show_progress(bool ended);

    Resource &resource_;
    const Deadline deadline_;
    BlockingCall *const outer_;  ///< the call during which a signal handler made this one; or NULL
    const pccl::peer::WaitHook outer_hook_;
    PyThreadState *thread_ = nullptr;
    bool raised_ = false, timed_out_ = false;
    bool waited_ = false;  ///< show_progress() was called
};

/// Makes a call that may block, after the caller has checked the resource.
template <class F> Outcome blocking_unchecked(Resource &resource, Deadline deadline, F &&call) {
    Outcome outcome;
    {
        BlockingCall blocking_call(resource, deadline);
        outcome.result = std::forward<F>(call)();
        if (outcome.result != pcclSuccess) {
            outcome.why = pcclGetLastError();
            outcome.reason = pcclGetLastErrorReason();
        }
        outcome.raised = blocking_call.raised();
        outcome.timed_out = blocking_call.timed_out();
    }
    return outcome;
}

/// Makes a call that may block.
template <class F> Outcome blocking(Resource &resource, const char *function, Deadline deadline, F &&call) {
    resource.check_usable(function);
    return blocking_unchecked(resource, deadline, std::forward<F>(call));
}

}  // namespace pccl_python
