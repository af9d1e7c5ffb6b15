// The steps on chunks whose buffers are in the memory of a device. See chunk_steps.h.
//
// A step is queued, and continues when the device has done the work. Chunks travel between the device and the network in pinned
// memory, so the links never touch the program's buffers. Arithmetic runs on the device or on the host
// (ReduceRequest::reduced_on_device); the bits are the same.
#pragma once

#include <deque>
#include <functional>
#include <memory>
#include <vector>

#include "peer/ops/chunk_steps.h"
#include "peer/ops/device_work.h"

namespace pccl::peer {

class DeviceSteps final : public ChunkSteps, public std::enable_shared_from_this<DeviceSteps> {
public:
    DeviceSteps(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules);

    /// More chunks would take pinned memory from other operations. Quantized chunks are small, and several share a launch.
    std::size_t lead(std::size_t links) const override { return links > 1 ? 2 : spec().quantized() ? 16 : 4; }
    Intake room_for_partial(Chunk chunk, Form form, bool /*may_place*/) override {
        return room_for_operand(bytes_of(form, chunk.span.count));
    }
    Intake room_for_operand(std::size_t bytes) override { return room_to_receive(bytes, request_.reduced_on_device); }
    Intake room_for_final(Chunk chunk, Form form, const Onward & /*onward*/) override {
        return room_to_receive(bytes_of(form, chunk.span.count), true);
    }
    void start(Chunk chunk, Form form, Receivers to, const Send &send) override;
    bool add_and_forward(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send) override;
    void add_and_forward(Chunk chunk, Operands operands, Form form, Receivers to, const Send &send) override;
    bool finish(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send, const Done &done) override;
    void finish(Chunk chunk, Operands operands, const Onward &onward, const Send &send, const Done &done) override;
    void store_and_forward(Chunk chunk, const Arrival &final, Form form, const Onward &onward, const Send &send,
                           const Done &done) override;
    void forward_result(Chunk chunk, Receivers to, const Send &send) override;
    void keep_input(op::Span span) override;
    void keep_part(op::Span from, op::Span to, const Done &done) override;

    void look() override;
    void drain() override;
    /// Queued work still runs.
    void cancel() override;
    /// No chunk that stays has been saved.
    void put_back(const std::function<bool(std::size_t chunk)> &stays) override;

private:
    using Compute = std::function<void(const Operands &, kernel::Feedback)>;
    struct Step {
        device::Mark end;
        DeviceQueues::Kept uses;  ///< pinned memory that its work uses
        Done done;
    };
    /// A step on a quantized chunk that needs one kernel.
    struct PackedStep {
        enum class Kind : std::uint8_t { begin, hop, end, store };
        Kind kind = Kind::begin;
        op::Span span;
        Buffer arrived;  ///< It is null for a chunk that begins here.
        Receivers to;
        Send send;
        Done done;
    };

    // These functions are defined in device_launches.cc.
    void launch_later(PackedStep step);
    bool continues(op::Span span, op::Span next) const;
    void launch_all();
    void launch(std::span<const PackedStep> steps, op::Span span);

    static void post_look(const IoPost &post, const std::weak_ptr<DeviceSteps> &self);
    Buffer room(std::size_t bytes);
    Intake room_to_receive(std::size_t bytes, bool goes_to_device);
    Buffer parked(const Buffer &chunk, std::size_t bytes);
    Payload sealed(op::Span span, Form form, const Buffer &chunk, Receivers to);
    void to_device(std::byte *to, const Buffer &from, std::size_t bytes);
    Buffer to_host(const std::byte *from, std::size_t bytes);
    void use(const Buffer &memory);
    void read_and_send(op::Span span, Form form, const std::byte *from, Receivers to, const Send &send, const Done &done = {});
    void write(op::Span span, const Buffer &final, const Done &done);
    void save(op::Span span);
    const std::byte *input_apart(op::Span span);
    void keep_residual(op::Span span);
    void add_on_host(op::Span span, Operands operands, bool rounds, Compute compute);
    void add_on_device(op::Span span, const Operands &operands);
    void then(Done done);
    void written(const Done &done);
    void call_back();
    Result<std::size_t> run();

    const std::shared_ptr<DeviceWork> work_;
    device::Queue &queue_;
    const bool saves_;          ///< Input that the result overwrites is copied first.
    const bool was_on_device_;  ///< The call began with arithmetic on the device, to which a repair returns.
    std::deque<Step> steps_;    ///< queued and not yet continued
    std::vector<PackedStep> unlaunched_;
    DeviceQueues::Kept uses_;   ///< of the step that is being queued
    bool called_back_ = false;  ///< the driver will post a look()
    bool cancelled_ = false;
};

}  // namespace pccl::peer
