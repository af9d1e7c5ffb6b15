// A queue of a simulated device: device::Queue on a Stream, with the kernels of device/arithmetic compiled for the host.
//
// Each copy and kernel checks that its ranges lie in allocations that the device can reach. If one does not, the queue fails, as
// a real one does. Threads: as device::Queue.
#pragma once

#include <initializer_list>
#include <memory>
#include <mutex>
#include <optional>

#include "device/arithmetic/quantized_queue.h"
#include "device/simulated/simulated_device.h"
#include "device/simulated/stream.h"

namespace pccl::device::simulated {

class SimulatedQueue final : public QuantizedQueue {
public:
    explicit SimulatedQueue(int device) : device_(device), stream_(std::make_shared<Stream>()) {}
    ~SimulatedQueue() override {
        stream_->wait(stream_->end());
        pccl_sim_stream_destroy(stream_.get());
    }

    void *stream() override { return handle_of(stream_); }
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

    Mark mark() override { return stream_->end(); }
    Result<bool> passed(Mark mark) override;
    void run_on_host(std::function<void()> work) override;
    void call(std::function<void()> then) override;
    Status drain() override;

private:
    struct Range {
        const void *address;
        std::size_t bytes;
    };
    /// The simulator's addresses of the ranges, in their order.
    using Addresses = std::byte *const *;
    static constexpr std::size_t kMostRanges = 6;

    /// Adds work, which is skipped if the queue has failed until then. Its bytes take `bytes_s` on the stream's clock.
    void add(double bytes_s, std::function<Status()> work);
    /// Adds a kernel that accesses these ranges. On the clock, it reads each of them, and writes the first.
    void launch(std::initializer_list<Range> ranges, std::function<void(Addresses)> kernel);
    void convert(void *out, std::size_t out_bytes, const void *in, std::size_t in_bytes, std::function<void(Addresses)> kernel);
    void unpack(const QuantizedCall &call, op::Type to) override;
    void repack(const QuantizedCall &call, bool received) override;
    Status failure() const;
    void fail(Error error);

    const int device_;
    mutable std::mutex mutex_;
    std::optional<Error> failure_;
    const std::shared_ptr<Stream> stream_;
};

}  // namespace pccl::device::simulated
