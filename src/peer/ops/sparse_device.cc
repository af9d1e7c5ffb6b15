// See sparse_device.h.
#include "peer/ops/sparse_device.h"

#include <algorithm>
#include <bit>

#include "device/allocation.h"
#include "device/copy.h"

namespace pccl::peer {

using op::kSparseChunk;

device::Entries SparseOnDevice::scratch(std::size_t entries) const {
    auto *const positions = reinterpret_cast<std::uint64_t *>(scratch_.get());
    return {positions, reinterpret_cast<float *>(positions + room_), entries};
}

Result<SparseBuffers> SparseOnDevice::read_input(std::size_t keep) {
    constexpr std::size_t kMostEntries = std::size_t{1} << 20;  // in one copy
    room_ = std::min(count_ + kSparseChunk, kMostEntries);
    const device::Place place = device::place_of(result_);
    auto queue = device::make_queue(place);
    if (!queue) return queue.error();
    queue_ = std::move(*queue);
    auto memory = device::allocate(place.device, room_ * (sizeof(std::uint64_t) + sizeof(float)));
    if (!memory) return memory.error();
    scratch_ = std::move(*memory);
    if (buffers_.positions && buffers_.entries > 0) {
        sent_.values.resize(buffers_.entries);
        queue_->copy(sent_.values.data(), buffers_.values, buffers_.entries * sizeof(float));
        PCCL_TRY(queue_->drain());
    } else if (!buffers_.positions && buffers_.values) {
        PCCL_TRY(select(keep));
    }
    if (sent_.values.empty()) return SparseBuffers{};
    return SparseBuffers{sent_.values.data(), buffers_.positions ? buffers_.positions : sent_.positions.data(),
                         sent_.values.size(), buffers_.residual ? sent_.values.data() : nullptr, !buffers_.positions};
}

Status SparseOnDevice::select(std::size_t keep) {
    const std::size_t at_once = room_ / keep * kSparseChunk;
    Entries read;
    for (std::size_t first = 0; first < count_; first += at_once) {
        const std::size_t count = std::min(at_once, count_ - first);
        const device::Entries there = scratch((count + kSparseChunk - 1) / kSparseChunk * keep);
        read.positions.resize(there.count);
        read.values.resize(there.count);
        queue_->select_largest(there, buffers_.values + first, count, keep);
        queue_->copy(read.positions.data(), there.positions, there.count * sizeof(std::uint64_t));
        queue_->copy(read.values.data(), there.values, there.count * sizeof(float));
        PCCL_TRY(queue_->drain());
        for (std::size_t i = 0; i < there.count; ++i) {
            if (std::bit_cast<std::uint32_t>(read.values[i]) << 1 == 0) continue;
            sent_.positions.push_back(first + read.positions[i]);
            sent_.values.push_back(read.values[i]);
        }
    }
    return {};
}

bool SparseOnDevice::take_result(op::SparseValues format, std::span<const std::byte> packed, op::Span elements) {
    kernel::SparseEntries entries;  // NOLINT(*-member-init)
    for (std::size_t first = 0; first < elements.count; first += kSparseChunk) {
        const std::size_t bytes = kernel::unpack_sparse(format, packed, std::min(kSparseChunk, elements.count - first), entries);
        if (bytes == 0) return false;
        packed = packed.subspan(bytes);
        for (std::size_t i = 0; i < entries.count; ++i) {
            merged_.positions.push_back(elements.begin + first + entries.positions[i]);
            merged_.values.push_back(entries.values[i]);
        }
    }
    return packed.empty();
}

void SparseOnDevice::scatter(float *to, const Entries &entries, bool clear) {
    if (clear) queue_->scatter(to, count_, scratch(0), true);
    for (std::size_t first = 0; first < entries.values.size(); first += room_) {
        const device::Entries there = scratch(std::min(room_, entries.values.size() - first));
        queue_->copy(there.positions, &entries.positions[first], there.count * sizeof(std::uint64_t));
        queue_->copy(there.values, &entries.values[first], there.count * sizeof(float));
        queue_->scatter(to, count_, there, false);
    }
}

Status SparseOnDevice::write_outputs() {
    scatter(result_, merged_, true);
    if (buffers_.residual && !buffers_.positions) {
        if (buffers_.residual != buffers_.values) queue_->copy(buffers_.residual, buffers_.values, count_ * sizeof(float));
        scatter(buffers_.residual, sent_, false);
    } else if (buffers_.residual && buffers_.entries > 0) {
        queue_->copy(buffers_.residual, sent_.values.data(), buffers_.entries * sizeof(float));
    }
    return queue_->drain();
}

}  // namespace pccl::peer
