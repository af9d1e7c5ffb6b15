// device::Queue on a CUDA stream of its own.
//
// No function uses a default stream or waits for the whole device. Ends of the work are found with events: passed() asks for
// them, and a thread of the queue waits for them and makes the calls. Threads: as device::Queue.
#pragma once

#include <cuda_runtime_api.h>

#include <atomic>
#include <condition_variable>
#include <deque>
#include <memory>
#include <mutex>
#include <optional>
#include <thread>
#include <vector>

#include "device/arithmetic/quantized_queue.h"
#include "device/cuda/gpu.h"

namespace pccl::device::cuda {

class CudaQueue final : public QuantizedQueue {
public:
    CudaQueue(Gpu &gpu, QueueParts parts)
        : gpu_(gpu), device_(gpu.number()), stream_(parts.stream), order_(parts.order), found_(parts.found),
          events_(std::move(parts.events)) {}
    ~CudaQueue() override;

    void *stream() override { return stream_; }
    void wait_for(void *stream) override;
    void follow(void *stream) override;
    void release_to(void *stream) override;
    void copy(void *to, const void *from, std::size_t bytes) override;

    void combine(const kernel::Combine &how, void *out, const void *a, const void *b, std::size_t count) override;
    void finish(op::Type type, op::Op op, void *out, const void *in, std::size_t count, std::uint32_t divisor) override;
    void widen(op::Type type, op::Op op, void *out, const void *in, std::size_t count) override;
    void chunk_checksums(std::uint64_t *checksums, const void *data, std::size_t bytes) override;
    void first_not_finite(std::uint64_t *index, op::Type type, const void *data, std::size_t count) override;
    void select_largest(const Entries &out, const float *data, std::size_t count, std::size_t keep) override;
    void scatter(float *data, std::size_t count, const Entries &entries, bool clear) override;
    void outer(const OuterCall &call) override;

    Mark mark() override;
    Result<bool> passed(Mark mark) override;
    void call(std::function<void()> then) override;
    void run_on_host(std::function<void()> work) override;
    Status drain() override;

private:
    struct Marked {
        Mark mark;
        cudaEvent_t event;
        std::uint64_t calls;  ///< The mark has passed only when this many calls have been made.
    };
    struct Call {
        cudaEvent_t event;  ///< null if the queue had failed
        std::function<void()> then;
    };

    void unpack(const QuantizedCall &call, op::Type to) override;
    void repack(const QuantizedCall &call, bool received) override;

    /// Calls use(launch), unless the queue has failed. Defined in launch.h.
    template <class Use> void run(const char *what, Use use);
    /// Notes the error of a call of CUDA. Returns true if there is none.
    bool check(cudaError_t error, const char *what);
    Status failure();
    bool is_outside_graphs(void *stream);
    /// An event at the present end of the stream's work. Null: the queue has failed.
    cudaEvent_t record(cudaStream_t stream);
    /// Returns the number of calls so far.
    std::uint64_t add_call(Call call);
    void recycle(cudaEvent_t event);
    void make_calls();

    Gpu &gpu_;
    const int device_;
    cudaStream_t stream_;  ///< see QueueParts
    cudaEvent_t order_;
    unsigned long long *found_;

    std::atomic<std::uint64_t> followed_ = 0;  ///< This call waits for the stream of the last follow().
    Mark marked_ = 0;
    Mark passed_ = 0;
    std::deque<Marked> marks_;

    std::mutex mutex_;  ///< for all below
    std::condition_variable changed_;
    std::optional<Error> failure_;
    std::vector<cudaEvent_t> events_;  ///< free ones
    std::deque<Call> calls_;
    std::atomic<std::uint64_t> called_ = 0;
    std::uint64_t to_call_ = 0;
    bool ending_ = false;
    std::thread caller_;  ///< from the first call() on
};

}  // namespace pccl::device::cuda
