// See train/average/residual_with_input.h.
#include "train/average/residual_with_input.h"

#include <algorithm>
#include <array>
#include <limits>
#include <utility>

#include "kernel/reduce.h"
#include "train/simd/vector.h"

namespace pccl::train {

ResidualWithInput::ResidualWithInput(float *residual, std::size_t count, double decay, Read contribution)
    : residual_(residual), count_(count), decay_(decay), contribution_(std::move(contribution)),
      blocks_((count + kSumBlock - 1) / kSumBlock) {}

op::Span ResidualWithInput::span_of(std::size_t block) const {
    return {block * kSumBlock, std::min(kSumBlock, count_ - block * kSumBlock)};
}

/// With the operations of kernel::Feedback, so that the sum has the bits that the kernels would compute.
void ResidualWithInput::add(std::size_t block) {
    const op::Span span = span_of(block);
    std::array<float, kSumBlock> sum, decayed;  // NOLINT(*-member-init)
    contribution_(span, sum.data());
    kernel::scale(op::Type::f32, decayed.data(), residual_ + span.begin, span.count, decay_);
    sgd(sum.data(), decayed.data(), -1.0F, span.count);
    blocks_[block].holds_sum = first_not_finite(sum.data(), span.count) == span.count;
    if (blocks_[block].holds_sum) std::copy_n(sum.data(), span.count, residual_ + span.begin);
}

void ResidualWithInput::read(op::Span span, float *out) {
    for (std::size_t done = 0; done < span.count;) {
        const std::size_t at = span.begin + done, block = at / kSumBlock;
        const std::size_t n = std::min(span.count - done, kSumBlock - at % kSumBlock);
        std::call_once(blocks_[block].added, [&] { add(block); });
        if (blocks_[block].holds_sum)
            std::copy_n(residual_ + at, n, out + done);
        else
            std::fill_n(out + done, n, std::numeric_limits<float>::quiet_NaN());
        done += n;
    }
}

void ResidualWithInput::take_back() {
    std::array<float, kSumBlock> own;  // NOLINT(*-member-init)
    for (std::size_t block = 0; block < blocks_.size(); ++block) {
        const op::Span span = span_of(block);
        float *const values = residual_ + span.begin;
        contribution_(span, own.data());
        if (!std::exchange(blocks_[block].holds_sum, false)) continue;
        sgd(values, own.data(), 1.0F, span.count);
        divide(values, static_cast<float>(decay_), span.count);
        // After a failure of the device, or without a memory of errors.
        if (first_not_finite(values, span.count) != span.count) std::fill_n(values, span.count, 0.0F);
    }
}

}  // namespace pccl::train
