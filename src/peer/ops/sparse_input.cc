// See peer/ops/sparse_input.h.
#include "peer/ops/sparse_input.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "kernel/largest.h"
#include "peer/ops/request.h"
#include "peer/ops/sparse_device.h"

namespace pccl::peer {

using kernel::SparseEntries;
using op::kSparseChunk;

namespace {

std::string unsendable(std::size_t element) {
    return "element " + std::to_string(element) +
           " of the values is infinite or not a number. Correct it, or let this peer contribute nothing";
}

}  // namespace

SparseInput::SparseInput(op::SparseValues format, const SparseBuffers &buffers, std::size_t count, std::size_t keep)
    : format_(format), buffers_(buffers), count_(count) {
    begins_.reserve(count / kSparseChunk + 2);
    begins_.push_back(0);
    buffers.positions || (!buffers.values && !buffers.streams) ? pack_entries() : pack_largest(keep);
}

void SparseInput::append(const SparseEntries &entries, std::size_t length) {
    std::array<std::byte, kernel::kMostSparseBytes> packed;  // NOLINT(*-member-init)
    const std::size_t size = kernel::pack_sparse(format_, entries, length, packed.data());
    bytes_.insert(bytes_.end(), packed.begin(), packed.begin() + static_cast<std::ptrdiff_t>(size));
    begins_.push_back(bytes_.size());
}

/// The largest elements of a chunk include those that are not finite.
void SparseInput::pack_largest(std::size_t keep) {
    kernel::Largest largest;
    std::array<float, kSparseChunk> made;  // NOLINT(*-member-init)
    SparseEntries entries;                 // NOLINT(*-member-init)
    for (std::size_t first = 0; first < count_; first += kSparseChunk) {
        const std::size_t length = std::min(kSparseChunk, count_ - first);
        if (buffers_.streams) buffers_.streams->read({first, length}, made.data());
        const float *const chunk = buffers_.streams ? made.data() : buffers_.values + first;
        entries.count = largest.select(chunk, length, keep, entries.positions.data());
        for (std::size_t i = 0; i < entries.count; ++i) {
            entries.values[i] = chunk[entries.positions[i]];
            if (refusal_.empty() && !std::isfinite(entries.values[i])) refusal_ = unsendable(first + entries.positions[i]);
        }
        if (!refusal_.empty()) entries.count = 0;
        append(entries, length);
    }
}

void SparseInput::pack_entries() {
    SparseEntries entries;  // NOLINT(*-member-init)
    std::size_t next = 0;
    for (std::size_t first = 0; first < count_; first += kSparseChunk) {
        const std::size_t length = std::min(kSparseChunk, count_ - first);
        entries.count = 0;
        for (; next < buffers_.entries && buffers_.positions[next] < first + length; ++next) {
            const float value = buffers_.values[next];
            if (refusal_.empty() && !std::isfinite(value))
                refusal_ = unsendable(buffers_.selected ? buffers_.positions[next] : next);
            if (value == 0.0F || !refusal_.empty()) continue;
            if (buffers_.residual) sent_.push_back(next);
            entries.positions[entries.count] = static_cast<std::uint16_t>(buffers_.positions[next] - first);
            entries.values[entries.count++] = value;
        }
        append(entries, length);
    }
}

void SparseInput::write_residual() const {
    if (!buffers_.residual) return;
    const std::size_t size = buffers_.positions ? buffers_.entries : count_;
    if (buffers_.residual != buffers_.values) std::copy_n(buffers_.values, size, buffers_.residual);
    SparseEntries entries;  // NOLINT(*-member-init)
    auto sent = sent_.begin();
    for (std::size_t chunk = 0; chunk < chunks(); ++chunk) {
        const std::size_t first = chunk * kSparseChunk;
        kernel::unpack_sparse(format_, packed(chunk, 1), std::min(kSparseChunk, count_ - first), entries);
        for (std::size_t i = 0; i < entries.count; ++i) {
            const std::size_t at = buffers_.positions ? *sent++ : first + entries.positions[i];
            buffers_.residual[at] -= entries.values[i];
        }
    }
}

bool store_sparse_result(const ReduceRequest &request, op::Span span, std::span<const std::byte> packed) {
    const op::SparseValues format = op::result_format(request.spec.sparse.values);
    if (request.streams) return request.streams->arrived_sparse(format, span, packed);
    if (request.sparse_on_device) return request.sparse_on_device->take_result(format, packed, span);
    return kernel::expand_sparse(format, packed, span.count, reinterpret_cast<float *>(request.output(span.begin)));
}

void forget_sparse_results(const ReduceRequest &request) {
    if (request.sparse_on_device) request.sparse_on_device->forget_results();
}

}  // namespace pccl::peer
