#include "runtime.h"

#include <nanobind/stl/string.h>

#include <algorithm>
#include <set>
#include <thread>

#include "system/descriptors.h"
#include "system/process.h"

namespace pccl_python {

namespace {

using Clock = std::chrono::steady_clock;

/// The longest wait for blocked calls at the end of the interpreter.
constexpr std::chrono::seconds kExitLimit{10};

/// First `running`, then `leaving` (no new calls), then `over` (no thread may take the GIL).
enum class Phase { running, leaving, over };
std::atomic<Phase> phase{Phase::running};

std::set<Resource *> &resources() {
    static auto *all = new std::set<Resource *>;  // never destroyed, because resources may exist until the process ends
    return *all;
}

thread_local BlockingCall *current_call = nullptr;

/// A thread that returns after the interpreter has ended stays here until the process ends.
[[noreturn]] void sleep_for_ever() {
    for (;;)
        std::this_thread::sleep_for(std::chrono::hours(1));
}

void raise_as(const char *type, pcclResult_t result, const char *function, const std::string &why, uint32_t reason = 0) {
    nb::object error;
    try {
        error = nb::module_::import_("pccl._errors").attr(type)(static_cast<int>(result), function, why);
    } catch (const std::exception &) {
        throw;
    } catch (...) {  // At its end, the interpreter unwinds a daemon thread that runs Python code. nanobind would crash on that.
        sleep_for_ever();
    }
    if (reason != 0) error.attr("_reason") = reason;
    PyErr_SetObject(error.type().ptr(), error.ptr());
    throw nb::python_error();
}

}  // namespace

void raise(pcclResult_t result, const char *function, const std::string &why, uint32_t reason) {
    raise_as("PCCLError", result, function, why, reason);
    std::abort();  // raise_as throws
}

void check(pcclResult_t result, const char *function) {
    if (result != pcclSuccess) raise(result, function, pcclGetLastError(), pcclGetLastErrorReason());
}

void Outcome::check(const char *function, bool also_failures) const {
    if (raised) throw nb::python_error();
    if (result == pcclSuccess) return;
    if (timed_out)
        raise_as("PCCLTimeoutError", result, function,
                 "the call was aborted: its timeout has passed. Call again, with a longer timeout if necessary. A trainer "
                 "must first join again");
    if (also_failures) raise(result, function, why, reason);
}

Deadline deadline_after(std::optional<double> timeout) {
    if (!timeout) return {};
    if (!(*timeout >= 0)) throw nb::value_error("invalid argument: timeout is negative. Pass 0 seconds or more, or None");
    constexpr double kForever = 1e9;  // seconds
    if (*timeout > kForever) return {};
    return Clock::now() + std::chrono::duration_cast<Clock::duration>(std::chrono::duration<double>(*timeout));
}

void wait_briefly() {
    {
        const nb::gil_scoped_release release;
        std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    if (PyErr_CheckSignals() != 0) throw nb::python_error();
}

// ----------------------------------------------------------------------------------------------------------------- Resource --

Resource::Resource() : generation_(pccl::fork_generation()), process_(pccl::sys::process_id()) {
    if (phase != Phase::running) raise(pcclInvalidUsage, "pccl", "the interpreter is shutting down");
    resources().insert(this);
}

Resource::~Resource() { resources().erase(this); }

bool Resource::is_forked() const { return generation_ != pccl::fork_generation(); }

void Resource::check_process(const char *function) const {
    if (is_forked()) {
        raise(pcclInvalidUsage, function,
              std::string("this ") + kind() + " belongs to process " + std::to_string(process_) +
                  ", and this process is a fork of it. Make another one here, or start processes with the 'spawn' method");
    }
    if (phase != Phase::running) raise(pcclInvalidUsage, function, "the interpreter is shutting down");
}

void Resource::check_readable(const char *function) const {
    check_process(function);
    while (state_ == State::releasing)
        wait_briefly();
}

void Resource::check_usable(const char *function) const {
    check_process(function);
    if (closed_) raise(pcclInvalidUsage, function, std::string("this ") + kind() + " is closed. " + remedy_);
}

void Resource::close() {
    if (is_forked() || state_ == State::released || phase == Phase::over) return;
    closed_ = true;
    close_dependents();
    if (state_ == State::open && calls_ == 0) return give_back();
    interrupt();
    for (const BlockingCall *call = current_call; call; call = call->outer_) {
        if (&call->resource_ == this || call->resource_.depends_on_ == this) return;  // that call frees the handle when it ends
    }
    while (state_ != State::released) {
        const nb::gil_scoped_release release;
        std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
}

void Resource::depend_on(Resource &other) {
    depends_on_ = &other;
    ++other.calls_;
}

/// The search begins again after each one, because closing releases the GIL. A resource that is being destroyed is closed
/// already.
void Resource::close_dependents() {
    for (;;) {
        const auto next = std::ranges::find_if(
            resources(), [this](const Resource *other) { return other->depends_on_ == this && !other->closed_; });
        if (next == resources().end()) return;
        Resource *const dependent = *next;
        const nb::object kept = dependent->self();
        dependent->close();
    }
}

void Resource::interrupt() {
    if (state_ != State::open) return;
    const Use use(*this);                  // the last blocked call can return first
    const nb::gil_scoped_release without;  // the blocked thread may need it to return
    interrupt_calls();
}

/// Called when a thread has left a blocking call.
void Resource::leave() {
    if (--calls_ == 0 && closed_ && state_ == State::open) give_back();
}

void Resource::give_back() {
    state_ = State::releasing;
    {
        const nb::gil_scoped_release without;
        release();
    }
    if (depends_on_) std::exchange(depends_on_, nullptr)->leave();
    released();
    state_ = State::released;
}

// ------------------------------------------------------------------------------------------------------------- BlockingCall --

BlockingCall::BlockingCall(Resource &resource, Deadline deadline)
    : resource_(resource), deadline_(deadline), outer_(current_call), outer_hook_(pccl::peer::wait_hook()) {
    ++resource_.calls_;
    current_call = this;
    thread_ = PyEval_SaveThread();
    (void)pcclSetWaitHook(&BlockingCall::on_wait, this);
}

BlockingCall::~BlockingCall() {
    current_call = outer_;
    pccl::peer::wait_hook() = outer_hook_;
    if (phase == Phase::over) sleep_for_ever();
    PyEval_RestoreThread(thread_);
    if (waited_) show_progress(true);
    resource_.leave();
}

/// An exception of the program's display is printed and does not end the call.
void BlockingCall::show_progress(bool ended) {
    const nb::error_scope aside;  // the call may have raised
    try {
        resource_.show_progress(ended);
    } catch (nb::python_error &error) {
        error.discard_as_unraisable("the display of progress");
    }
}

void BlockingCall::on_wait(void *context) {
    auto &self = *static_cast<BlockingCall *>(context);
    if (self.deadline_ && Clock::now() >= *self.deadline_) self.timed_out_ = true;
    if (!self.raised_ && phase != Phase::over) {
        const WithoutWaitHook without_hook;
        PyEval_RestoreThread(self.thread_);
        self.raised_ = PyErr_CheckSignals() != 0;
        if (!self.raised_) self.show_progress(false);
        self.waited_ = true;
        self.thread_ = PyEval_SaveThread();
    }
    // Repeated until the call has returned, because it may not have begun at the first interruption.
    if (self.raised_ || self.timed_out_ || self.resource_.closed_) self.resource_.interrupt_calls();
}

// ------------------------------------------------------------------------------------------------------------------ the end --

/// Runs before the interpreter ends. Ends the blocked calls of other threads and frees all resources: trainers first, because
/// they use communicators.
void end_all() {
    if (phase.exchange(Phase::leaving) != Phase::running) return;
    const auto limit = Clock::now() + kExitLimit;
    for (const std::string kind : {"trainer", "communicator", "master"}) {
        for (;;) {
            Resource *next = nullptr, *blocked = nullptr;
            for (Resource *resource : resources()) {
                if (resource->is_forked() || resource->state_ == Resource::State::released || resource->kind() != kind) continue;
                resource->closed_ = true;
                if (resource->calls_ == 0 && resource->state_ == Resource::State::open)
                    next = resource;
                else
                    blocked = resource;
            }
            if (next) {
                const nb::object kept = next->self();
                next->give_back();
            } else if (!blocked || Clock::now() > limit) {
                break;
            } else {
                const nb::object kept = blocked->self();
                blocked->interrupt();
                const nb::gil_scoped_release release;
                std::this_thread::sleep_for(std::chrono::milliseconds(5));
            }
        }
    }
    phase = Phase::over;
}

void watch_process() { nb::module_::import_("atexit").attr("register")(nb::cpp_function(&end_all)); }

}  // namespace pccl_python
