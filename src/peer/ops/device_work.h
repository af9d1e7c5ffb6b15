// The memory of a device that DeviceSteps needs: room for chunks, and the copy of the input that an in-place operation
// overwrites.
//
// All work of an operation is in one queue, so each step finds the results of the steps before it, even after a repair.
// Threads: as DeviceCall.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "op/span.h"
#include "peer/ops/device_call.h"

namespace pccl::peer {

class DeviceWork final : public DeviceCall {
public:
    /// One launch works on at most this many elements.
    static constexpr std::size_t kMostElements = wire::kMaxChunkBytes;

    /// Also sets `residual` of the request, with its next memory. Error: no memory.
    static Result<std::shared_ptr<DeviceWork>> make(const std::shared_ptr<DeviceQueues> &queues,
                                                    const std::shared_ptr<device::Queue> &queue, Residuals &residuals, Tag tag,
                                                    ReduceRequest &request);

    /// Returns the room for chunks in the form in which they travel. It holds several quantized ones.
    std::span<std::byte> received() const { return received_; }
    /// Returns the room for one chunk of the accumulator's or the compute type.
    std::byte *sum() const { return received_.data() + received_.size(); }
    PinnedMemory &pinned() { return queues_->pinned(); }
    const IoPost &post() const { return queues_->post(); }
    bool ordered() const { return use_.ordered; }
    /// Copies a range of the buffer that is about to be overwritten. Offsets are in bytes, from the first overwritten element.
    void save(std::size_t offset, std::size_t bytes);
    std::byte *saved(std::size_t offset) const { return undo_ + offset; }
    /// Copies all saved ranges back.
    void put_back() override;
    /// Keeps memory that queued work uses until the work is done.
    void keep(DeviceQueues::Kept used);

private:
    using DeviceCall::DeviceCall;

    Result<std::size_t> first_not_finite(const ReduceRequest &request) override;
    Status begin_rooms(const ReduceRequest &request);
    Status begin_undo(const ReduceRequest &request);
    Status begin_feedback(Residuals &residuals, Tag tag, ReduceRequest &request);
    void fill_with_zeros(std::byte *to, std::size_t bytes);
    Result<device::Memory> allocate(std::size_t bytes, const char *what_for);

    std::span<std::byte> received_;
    std::byte *buffer_ = nullptr;  ///< This is the first element that an in-place operation overwrites.
    std::byte *undo_ = nullptr;
    std::vector<op::Span> saved_;  ///< These are ranges of bytes.
};

}  // namespace pccl::peer
