// A residual to which a contribution is added in place, block by block as an operation reads it.
//
// The operation rounds the sum of both, and the next residual is computed from that sum when the round is applied. If the
// residual holds the sum meanwhile, no parameter has to be copied from its device a second time. A repeated attempt reads the
// same bits. Several threads can call read() at once.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <mutex>
#include <vector>

#include "op/span.h"

namespace pccl::train {

/// Adds a contribution to the error-feedback residual in place. Each block is added once, when it is first read.
class ResidualWithInput {
public:
    using Read = std::function<void(op::Span, float *)>;

    ResidualWithInput(float *residual, std::size_t count, double decay, Read contribution);

    /// Writes the contribution plus the decayed residual to `out`. A block whose sum is not finite keeps its residual, and reads
    /// as NaN.
    void read(op::Span span, float *out);
    /// Undoes read(): subtracts the contribution from the residual and reverses the decay, up to rounding. A block whose result
    /// is not finite becomes zero. Call it if the contribution has entered no average.
    void take_back();

private:
    static constexpr std::size_t kSumBlock = 4096;
    struct Block {
        std::once_flag added;
        bool holds_sum = false;
    };
    op::Span span_of(std::size_t block) const;
    void add(std::size_t block);

    float *residual_;
    std::size_t count_;
    double decay_;
    Read contribution_;
    std::vector<Block> blocks_;
};

}  // namespace pccl::train
