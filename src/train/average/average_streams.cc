// See train/average/average_streams.h.
#include "train/average/average_streams.h"

#include <algorithm>
#include <array>
#include <cstring>

#include "kernel/rounding.h"
#include "kernel/sparse.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

/// Elements that stay in the first-level cache. A packed or sparse chunk can be divided at its multiples.
constexpr std::size_t kStreamBlock = op::kSparseChunk;
using StreamBlock = std::array<float, kStreamBlock>;

}  // namespace

void AverageStreams::prepare(const Contribution &c, std::optional<float> sparse_decay) {
    if (c.missing() || c.clipped_by != c_.clipped_by) keep_residual();
    if (c.is_streamed()) c.difference->streamed->rewind();
    c_ = c;
    sparse_decay_ = sparse_decay;
    rounded_.clear();
    partial_bytes_ = 0;
    sent_.clear();
}

double AverageStreams::begin(op::Quantization how, double decay) {
    how_ = how;
    if (!summed_ && c_.is_streamed() && c_.residual && !c_.missing() && how.algorithm != op::Quant::none)
        summed_.emplace(c_.residual, c_.count, decay, [this](op::Span span, float *out) { read_contribution(span, out); });
    return decay_ = summed_ ? 0.0 : decay;
}

void AverageStreams::keep_residual() {
    if (!summed_) return;
    c_.difference->streamed->rewind();
    summed_->take_back();
    summed_.reset();
}

void AverageStreams::read_contribution(op::Span span, float *out) const {
    if (!c_.difference) {
        std::memmove(out, c_.send + span.begin, span.count * sizeof(float));
    } else if (c_.missing()) {
        std::fill_n(out, span.count, 0.0F);
    } else {
        const std::size_t count = std::min(span.count, c_.count - span.begin);  // the weight can follow
        c_.difference->read(span.begin, count, out);
        if (c_.weighted) multiply(out, static_cast<float>(c_.weight), count);
        if (c_.clipped_by) multiply(out, *c_.clipped_by, count);
        if (count != span.count) out[count] = static_cast<float>(c_.weight);
    }
}

void AverageStreams::read(op::Span span, float *out) {
    if (summed_) return summed_->read(span, out);
    read_contribution(span, out);
    if (sparse_decay_) sgd(out, c_.residual + span.begin, -*sparse_decay_, span.count);
}

std::size_t AverageStreams::first_not_finite() {
    StreamBlock values;
    for (std::size_t i = 0; i < c_.count; i += kStreamBlock) {
        const std::size_t n = std::min(kStreamBlock, c_.count - i);
        read({i, n}, values.data());
        if (const std::size_t first = train::first_not_finite(values.data(), n); first != n) return i + first;
    }
    return kAllFinite;
}

const std::byte *AverageStreams::arrived_packed(op::Span span, const std::byte *packed) {
    return c_.result->add_packed(how_, span, packed, overwrites_input());
}

bool AverageStreams::arrived_sparse(op::SparseValues format, op::Span span, std::span<const std::byte> packed) {
    return c_.result->add_sparse(format, span, packed);
}

/// Only a ring has partial results, and it writes no errors then. So their copies can use the memory of the next residual.
bool AverageStreams::will_round_again(op::Rounding step, op::Span span, const std::byte *partial) {
    if (!c_.difference) return false;
    const std::size_t bytes = partial ? kernel::packed_bytes(how_, op::Type::f32, span.count) : 0;
    std::unique_lock lock(mutex_);
    std::byte *const copy =
        reinterpret_cast<std::byte *>(c_.next_residual) + std::exchange(partial_bytes_, partial_bytes_ + bytes);
    rounded_.push_back({step, span, copy});
    lock.unlock();
    if (partial) std::memcpy(copy, partial, bytes);
    return true;
}

void AverageStreams::sends_sparse(op::SparseValues format, std::span<const std::byte> packed) {
    sent_format_ = format;
    sent_.assign(packed.begin(), packed.end());
}

void AverageStreams::commit_residual(std::uint32_t members) {
    if (sparse_decay_ && c_.missing()) return;
    if (!sent_.empty()) return subtract_sent_entries();
    std::ranges::sort(rounded_, {}, [](const Rounded &chunk) { return chunk.span.begin; });
    std::size_t at = 0;
    for (const Rounded &chunk : rounded_) {
        std::copy(c_.next_residual + at, c_.next_residual + chunk.span.begin, c_.residual + at);
        round_again(chunk, members);
        at = chunk.span.begin + chunk.span.count;
    }
    std::copy(c_.next_residual + at, c_.next_residual + c_.count, c_.residual + at);
    summed_.reset();
}

void AverageStreams::round_again(const Rounded &piece, std::uint32_t members) {
    static_assert(kernel::kRoundedPiece <= kStreamBlock);
    StreamBlock own, lost, packed;
    read(piece.span, own.data());
    if (piece.step != op::Rounding::start)
        std::memcpy(packed.data(), piece.partial, kernel::packed_bytes(how_, op::Type::f32, piece.span.count));
    kernel::round_piece(piece.step, how_, c_.weighted ? op::Op::sum : op::Op::avg, packed.data(), own.data(), piece.span.count,
                        members, {c_.residual + piece.span.begin, lost.data(), decay_});
    std::copy_n(lost.data(), piece.span.count, c_.residual + piece.span.begin);
}

void AverageStreams::subtract_sent_entries() {
    std::span<const std::byte> rest(sent_);
    StreamBlock values;
    kernel::SparseEntries entries;  // NOLINT(*-member-init)
    for (std::size_t first = 0; first < c_.count; first += kStreamBlock) {
        const std::size_t n = std::min(kStreamBlock, c_.count - first);
        read({first, n}, values.data());
        rest = rest.subspan(kernel::unpack_sparse(sent_format_, rest, n, entries));
        for (std::size_t i = 0; i < entries.count; ++i)
            values[entries.positions[i]] -= entries.values[i];
        std::copy_n(values.data(), n, c_.residual + first);
    }
}

}  // namespace pccl::train
