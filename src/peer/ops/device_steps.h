// The steps of one operation on buffers in the memory of a device. I/O thread only.
//
// A step is queued, and the operation continues in a function that the step takes, when the device has done the work. Chunks
// travel between the device and the network in pinned memory. Arithmetic runs on the device or, for data that is not quantized,
// on the host (ReduceRequest::reduced_on_device); the bits are the same. The operation and its steps end together: no function is
// called after cancel().
#pragma once

#include <deque>
#include <functional>
#include <memory>
#include <vector>

#include "peer/memory/buffer_pool.h"
#include "peer/ops/device_work.h"

namespace pccl::peer {

class DeviceSteps final : public std::enable_shared_from_this<DeviceSteps> {
public:
    /// Continues with a chunk in host memory.
    using Ready = std::function<void(const Buffer &chunk)>;
    /// Continues when elements of the receive buffer are final.
    using Done = std::function<void()>;

    /// `saves`: input that the result overwrites is copied first, so that it can be restored. One-hop needs that unless the
    /// request is expendable.
    DeviceSteps(ReduceRequest &request, BufferPool &pool, bool saves);

    /// Called after steps were done, or if the device has failed. The operation may end in it.
    std::function<void(const Status &)> advanced;

    bool on_host() const { return !request_.reduced_on_device; }
    /// Host memory for data from or to the device: pinned, or ordinary if no pinned memory is free.
    Buffer room(std::size_t bytes);
    /// Host memory for a received chunk.
    Buffer room_to_receive(const wire::FrameHeader &header);
    /// Returns the chunk in memory where it can wait for the network.
    Buffer parked(const Buffer &chunk, std::size_t bytes);

    /// Gives `ready` this member's input as it is sent. In a collective that only gathers, also writes it to the receive buffer,
    /// with the values that the others receive; then `ready` can be null.
    void contribute(op::Span span, const Ready &ready);
    /// Combines a partial result with this member's input. `first`: it holds the input of one member.
    void combine(op::Span span, bool first, const Buffer &partial, const Ready &ready);
    /// Combines a partial result with this member's input and writes the final values. `ready` is null if nobody receives them.
    void complete(op::Span span, bool first, const Buffer &partial, const Ready &ready, const Done &done);
    /// Combines the inputs of all members, this one's last, and writes the final values.
    void complete(op::Span span, const std::vector<Buffer> &others, const Ready &ready, const Done &done);
    /// Writes a received final chunk.
    void store(op::Span span, const Buffer &chunk, bool packed, const Done &done);
    /// Gives `ready` a part of the receive buffer, or of the send buffer.
    void read_result(op::Span span, const Ready &ready) {
        read(request_.result(span.begin), request_.in_bytes(span.count), ready);
    }
    void read_input(op::Span span, const Ready &ready) { read(request_.input(span.begin), request_.in_bytes(span.count), ready); }
    /// The error feedback of a span, for an operation that quantizes it on the host.
    void read_residual(op::Span span, const Ready &ready);
    void write_residual(op::Span span, const Buffer &lost);
    /// This member quantizes nothing of the span.
    void keep_residual(op::Span span);
    /// This member's input is the result. Its residual does not change.
    void keep_input(op::Span span);

    /// Continues with all steps that the device has done.
    void look();
    /// Waits for the device, and continues with all steps. Does not call `advanced`.
    void finish();
    /// Continues with nothing more. Queued work still runs.
    void cancel();

private:
    struct Step {
        device::Mark end;
        DeviceQueues::Kept uses;  ///< pinned memory that its work uses
        Done done;
    };

    std::size_t packed_bytes(std::size_t elements) const;
    std::size_t sum_bytes(std::size_t elements) const;
    void to_device(std::byte *to, const Buffer &from, std::size_t bytes);
    void to_host(const Buffer &to, const std::byte *from, std::size_t bytes);
    void use(const Buffer &memory);
    void read(const std::byte *from, std::size_t bytes, const Ready &ready);
    void write(op::Span span, const Buffer &final, const Done &done);
    void save(op::Span span);
    const std::byte *input_apart(op::Span span);
    void send_and_finish(const std::byte *from, std::size_t bytes, const Ready &ready, const Done &done);
    void then(Done done);
    void written(const Done &done);
    void call_back();
    Result<std::size_t> run();

    ReduceRequest &request_;
    const std::shared_ptr<DeviceWork> work_;
    device::Queue &queue_;
    BufferPool &pool_;
    const bool saves_;
    std::deque<Step> steps_;    ///< queued and not yet continued
    DeviceQueues::Kept uses_;   ///< of the step that is being queued
    bool called_back_ = false;  ///< the driver will post a look()
    bool cancelled_ = false;
};

}  // namespace pccl::peer
