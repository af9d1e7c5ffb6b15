// The buffers of a sparse all-reduce in the memory of a device. Only entries are copied between the device and the host.
//
// The device selects the largest elements, and the host packs and merges them as it does with its own buffers, so the bits are
// the same. The device writes the result and the residual after the commit. The calling thread does all of this, except for
// take_result(), and waits for the device.
#pragma once

#include <memory>
#include <span>
#include <vector>

#include "device/device.h"
#include "op/span.h"
#include "peer/ops/sparse_input.h"

namespace pccl::peer {

class SparseOnDevice {
public:
    /// `buffers.positions` is in host memory. All other buffers are on one device. `count`: the elements of `result`.
    SparseOnDevice(const SparseBuffers &buffers, float *result, std::size_t count)
        : buffers_(buffers), result_(result), count_(count) {}

    /// Returns the entries to send, in host memory that this object owns. Error: the device has failed or has no memory.
    Result<SparseBuffers> read_input(std::size_t keep);
    /// Keeps the packed result of some elements. False: it is not well-formed. I/O thread.
    bool take_result(op::SparseValues format, std::span<const std::byte> packed, op::Span elements);
    /// The operation begins again after a loss. I/O thread.
    void forget_results() { merged_ = {}; }
    /// Writes the result and the residual, after SparseInput::write_residual(). Error: the device has failed.
    Status write_outputs();

private:
    struct Entries {
        std::vector<std::uint64_t> positions;
        std::vector<float> values;
    };

    device::Entries scratch(std::size_t entries) const;
    Status select(std::size_t keep);
    void scatter(float *to, const Entries &entries, bool clear);

    const SparseBuffers buffers_;
    float *const result_;
    const std::size_t count_;
    Entries sent_, merged_;  ///< the values of `sent_` become their residuals
    std::size_t room_ = 0;   ///< entries of `scratch_`
    device::Memory scratch_;
    std::unique_ptr<device::Queue> queue_;  ///< the last member, because its work uses the others
};

}  // namespace pccl::peer
