// One member's contribution to a sparse all-reduce: its entries, packed chunk by chunk. The calling thread makes it. While the
// operation runs, it does not change.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "kernel/sparse.h"
#include "op/streams.h"

namespace pccl::peer {

/// The caller's buffers. All but `positions` outlive the operation.
struct SparseBuffers {
    const float *values = nullptr;
    const std::uint64_t *positions = nullptr;  ///< of `values`, ascending. Null: `values` has all elements
    std::size_t entries = 0;                   ///< of `positions` and `values`
    float *residual = nullptr;                 ///< as large as `values`, and can be the same buffer; null if not wanted
    bool selected = false;           ///< a device has chosen the entries, so the caller knows them only by their positions
    op::Streams *streams = nullptr;  ///< makes all elements, in place of `values`
};

class SparseInput {
public:
    /// Packs the entries or, without positions, the `keep` largest elements of each chunk. `count` is that of the whole buffer.
    SparseInput(op::SparseValues format, const SparseBuffers &buffers, std::size_t count, std::size_t keep);

    /// Why the operation must fail: an element that is not finite. Empty: all are.
    const std::string &refusal() const { return refusal_; }
    /// The packed form of these chunks.
    std::span<const std::byte> packed(std::size_t first, std::size_t chunks) const {
        return std::span(bytes_).subspan(begins_[first], begins_[first + chunks] - begins_[first]);
    }
    std::size_t chunks() const { return begins_.size() - 1; }
    /// The operation has succeeded: writes the residual, which is the values without what was sent.
    void write_residual() const;

private:
    void pack_largest(std::size_t keep);
    void pack_entries();
    void append(const kernel::SparseEntries &entries, std::size_t length);

    const op::SparseValues format_;
    const SparseBuffers buffers_;
    const std::size_t count_;
    std::vector<std::byte> bytes_;
    std::vector<std::size_t> begins_;  ///< of each chunk in `bytes_`, and the end
    std::vector<std::size_t> sent_;    ///< with positions and a residual: the index of each entry that was sent
    std::string refusal_;
};

struct ReduceRequest;

/// Gives the packed result of some elements to whatever takes it for this request. False: it is not well-formed. I/O thread.
[[nodiscard]] bool store_sparse_result(const ReduceRequest &request, op::Span span, std::span<const std::byte> packed);
/// The operation begins, or begins again after a loss. I/O thread.
void forget_sparse_results(const ReduceRequest &request);

}  // namespace pccl::peer
