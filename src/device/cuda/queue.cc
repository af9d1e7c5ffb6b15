#include "device/cuda/queue.h"

#include <pthread.h>

#include "device/cuda/runtime.h"
#include <csignal>

namespace pccl::device::cuda {

CudaQueue::~CudaQueue() {
    const bool intact = static_cast<bool>(drain());
    if (caller_.joinable()) {
        {
            const std::lock_guard lock(mutex_);
            ending_ = true;
        }
        changed_.notify_all();
        caller_.join();
    }
    const OnDevice on(device_);
    for (const Marked &mark : marks_)
        cudaEventDestroy(mark.event);
    gpu_.take_back({stream_, order_, found_, std::move(events_)}, intact);
}

bool CudaQueue::check(cudaError_t error, const char *what) {
    if (error == cudaSuccess) return true;
    Error reason = failed("GPU " + std::to_string(device_) + ", " + what, error,
                          "If the GPU has failed, which nvidia-smi shows, restart this process");
    const std::lock_guard lock(mutex_);
    if (!failure_) failure_ = std::move(reason);
    return false;
}

Status CudaQueue::failure() {
    const std::lock_guard lock(mutex_);
    return failure_ ? Status(*failure_) : Status();
}

/// A graph would repeat the wait without the operation.
bool CudaQueue::is_outside_graphs(void *stream) {
    cudaStreamCaptureStatus status = cudaStreamCaptureStatusNone;
    if (!check(cudaStreamIsCapturing(static_cast<cudaStream_t>(stream), &status), "the stream of the call")) return false;
    if (status == cudaStreamCaptureStatusNone) return true;
    const std::lock_guard lock(mutex_);
    failure_ = Error{pcclInvalidUsage, "the stream captures a CUDA graph, which cannot hold a call of PCCL. Call outside of it"};
    return false;
}

void CudaQueue::wait_for(void *stream) {
    if (!failure()) return;
    const OnDevice on(device_);
    if (is_outside_graphs(stream) && check(cudaEventRecord(order_, static_cast<cudaStream_t>(stream)), "the stream of the input"))
        check(cudaStreamWaitEvent(stream_, order_, 0), "the stream of the input");
}

void CudaQueue::follow(void *stream) {
    if (!failure()) return;
    const OnDevice on(device_);
    if (!is_outside_graphs(stream)) return;
    const cudaError_t state = cudaStreamQuery(static_cast<cudaStream_t>(stream));
    if (state != cudaErrorNotReady) return static_cast<void>(check(state, "the stream of the input"));
    static_cast<void>(cudaGetLastError());  // CUDA keeps that answer as an error.
    followed_ = add_call({record(static_cast<cudaStream_t>(stream)), [] {}});
}

void CudaQueue::release_to(void *stream) {
    if (!failure()) return;
    const OnDevice on(device_);
    cudaStreamCaptureStatus status = cudaStreamCaptureStatusNone;
    if (!check(cudaStreamIsCapturing(static_cast<cudaStream_t>(stream), &status), "the stream of the result")) return;
    if (status != cudaStreamCaptureStatusNone)  // its capture has begun since the launch
        check(cudaStreamSynchronize(stream_), "queued work");
    else if (check(cudaEventRecord(order_, stream_), "the stream of the result"))
        check(cudaStreamWaitEvent(static_cast<cudaStream_t>(stream), order_, 0), "the stream of the result");
}

void CudaQueue::copy(void *to, const void *from, std::size_t bytes) {
    if (bytes == 0 || !failure()) return;
    const OnDevice on(device_);
    check(cudaMemcpyAsync(to, from, bytes, cudaMemcpyDefault, stream_), "a copy");
}

void CudaQueue::run_on_host(std::function<void()> work) {
    using Work = std::function<void()>;
    if (!failure()) return;
    const OnDevice on(device_);
    auto *const owned = new Work(std::move(work));
    const auto run = [](void *given) { (*std::unique_ptr<Work>(static_cast<Work *>(given)))(); };
    if (!check(cudaLaunchHostFunc(stream_, run, owned), "work of the host")) delete owned;
}

cudaEvent_t CudaQueue::record(cudaStream_t stream) {
    if (!failure()) return nullptr;
    const OnDevice on(device_);
    cudaEvent_t event = nullptr;
    {
        const std::lock_guard lock(mutex_);
        if (!events_.empty()) {
            event = events_.back();
            events_.pop_back();
        }
    }
    // Without the flag, a waiting thread would keep a processor busy.
    constexpr unsigned kHow = cudaEventDisableTiming | cudaEventBlockingSync;
    if (event == nullptr && !check(cudaEventCreateWithFlags(&event, kHow), "an event")) return nullptr;
    if (check(cudaEventRecord(event, stream), "an event")) return event;
    recycle(event);
    return nullptr;
}

void CudaQueue::recycle(cudaEvent_t event) {
    const std::lock_guard lock(mutex_);
    events_.push_back(event);
}

Mark CudaQueue::mark() {
    if (const cudaEvent_t event = record(stream_)) marks_.push_back({++marked_, event, followed_});
    return marked_;
}

Result<bool> CudaQueue::passed(Mark mark) {
    const OnDevice on(device_);
    while (passed_ < mark && !marks_.empty()) {
        const auto [number, event, calls] = marks_.front();
        if (called_ < calls) break;
        const cudaError_t state = cudaEventQuery(event);
        if (state == cudaErrorNotReady) {
            static_cast<void>(cudaGetLastError());  // CUDA keeps this as an error
            break;
        }
        if (!check(state, "queued work")) break;
        passed_ = number;
        marks_.pop_front();
        recycle(event);
    }
    PCCL_TRY(failure());
    return passed_ >= mark;
}

void CudaQueue::call(std::function<void()> then) { add_call({record(stream_), std::move(then)}); }

std::uint64_t CudaQueue::add_call(Call call) {
    if (!caller_.joinable()) {  // as base/threads.h, which needs code that this library does not link
        struct Mask {
            sigset_t all, before;
            ~Mask() { pthread_sigmask(SIG_SETMASK, &before, nullptr); }
        } mask{};
        sigfillset(&mask.all);
        pthread_sigmask(SIG_SETMASK, &mask.all, &mask.before);
        caller_ = std::thread([this] { make_calls(); });
    }
    const std::lock_guard lock(mutex_);
    calls_.push_back(std::move(call));
    changed_.notify_all();
    return ++to_call_;
}

void CudaQueue::make_calls() {
    const OnDevice on(device_);
    std::unique_lock lock(mutex_);
    while (true) {
        changed_.wait(lock, [&] { return !calls_.empty() || ending_; });
        if (calls_.empty()) return;
        Call next = std::move(calls_.front());
        calls_.pop_front();
        lock.unlock();
        if (next.event != nullptr) {
            check(cudaEventSynchronize(next.event), "queued work");
            recycle(next.event);
        }
        next.then();
        next.then = nullptr;  // what it holds is released before a waiter continues
        lock.lock();
        ++called_;
        changed_.notify_all();
    }
}

Status CudaQueue::drain() {
    const OnDevice on(device_);
    check(cudaStreamSynchronize(stream_), "queued work");
    std::unique_lock lock(mutex_);
    const std::uint64_t last = to_call_;
    changed_.wait(lock, [&] { return called_ >= last; });
    return failure_ ? Status(*failure_) : Status();
}

}  // namespace pccl::device::cuda
