// The input, the result and the rounding errors of an average in host memory, chunk by chunk (op/streams.h).
//
// A pseudo-gradient is computed when the operation sends it. The result goes to a StoredAverage. The next residual is computed a
// second time when the round is applied, so that it needs no buffer while the round can still fail. One attempt at a time.
#pragma once

#include <mutex>
#include <vector>

#include "op/streams.h"
#include "train/average/averager.h"
#include "train/average/residual_with_input.h"

namespace pccl::train {

/// Supplies an all-reduce with this peer's contribution chunk by chunk, stores its result, and updates the error-feedback
/// residual.
class AverageStreams final : public op::Streams {
public:
    /// Begins an attempt to average `c`. With `sparse_decay`, the input also contains the residual times that factor.
    void prepare(const Contribution &c, std::optional<float> sparse_decay = std::nullopt);
    /// Writes a range of the weighted contribution to `out`, without the residual. A missing contribution gives zeros.
    void read_contribution(op::Span span, float *out) const;
    /// Returns the index of the first element of the input that is not finite, or kAllFinite if there is none.
    std::size_t first_not_finite();
    /// Replaces the residual by the next one, after an attempt of `members` peers that has succeeded. The contribution must be
    /// unchanged.
    void commit_residual(std::uint32_t members);
    /// Ends the attempts, and leaves the error-feedback residual as it was before them.
    void keep_residual();

    bool makes_input() const override { return sparse_decay_ ? !c_.missing() : c_.difference || c_.send == c_.recv; }
    bool overwrites_input() const override { return !c_.difference && c_.send == c_.recv; }
    double begin(op::Quantization how, double decay) override;
    void read(op::Span span, float *out) override;
    void arrived(op::Span span) override { c_.result->scan(span); }
    const std::byte *arrived_packed(op::Span span, const std::byte *packed) override;
    bool arrived_sparse(op::SparseValues format, op::Span span, std::span<const std::byte> packed) override;
    bool will_round_again(op::Rounding step, op::Span span, const std::byte *partial) override;
    void sends_sparse(op::SparseValues format, std::span<const std::byte> packed) override;

private:
    /// A chunk that the operation has quantized. commit_residual() repeats that rounding to compute its error.
    struct Rounded {
        op::Rounding step;
        op::Span span;
        /// A copy of the partial result that this peer has received, kept in the memory of the next residual.
        const std::byte *partial;
    };
    void round_again(const Rounded &piece, std::uint32_t members);
    void subtract_sent_entries();

    Contribution c_;
    op::Quantization how_;
    double decay_ = 1.0;
    /// The sum of the residual and a pseudo-gradient that is streamed from a GPU. It lasts over all attempts.
    std::optional<ResidualWithInput> summed_;
    /// Guards `rounded_` and `partial_bytes_` during an attempt.
    std::mutex mutex_;
    std::vector<Rounded> rounded_;
    /// The total size of the partial results in `rounded_`.
    std::size_t partial_bytes_ = 0;

    std::optional<float> sparse_decay_;
    op::SparseValues sent_format_{};
    std::vector<std::byte> sent_;
};

}  // namespace pccl::train
