// The arithmetic of a hierarchical all-reduce, in pieces that stay in the first-level cache. See hierarchical_op.h.
#include <algorithm>
#include <cstring>

#include "kernel/quantize.h"
#include "kernel/reduce.h"
#include "peer/ops/device_steps.h"
#include "peer/ops/hierarchical_op.h"

namespace pccl::peer {

using op::Op;
using op::Span;

namespace {

/// The elements that are combined at a time.
constexpr std::size_t kSumPiece = kernel::kMaxFinish;
static_assert(kSumPiece % collective::HierarchicalPlan::kUnit == 0);
constexpr std::size_t kSumPieceBytes = kSumPiece * sizeof(double);

}  // namespace

/// In a grid, streams take the packed chunk instead of `final`. Any thread.
void HierarchicalOp::unpack_final(Span span, const std::byte *packed, std::byte *final) const {
    if (plan_.is_grid() && !device_)
        store_packed(span, packed);
    else
        kernel::dequantize_output(spec().quantization, spec().type, final, packed, span.count);
}

/// Quantizes this member's input to a chunk of a grid. `input` is null if streams make it. Any thread.
void HierarchicalOp::pack_input(Span span, const std::byte *input, std::byte *packed) const {
    if (input) return kernel::quantize_input(spec().quantization, spec().type, packed, input, span.count, {});
    alignas(64) float made[kSumPiece];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i);
        request_.streams->read({span.begin + i, n}, made);
        kernel::quantize_input(spec().quantization, spec().type, packed + crossing_bytes(i, false), made, n, {});
    }
}

/// On a device: reads this member's input to a chunk that it combines, and the error feedback of the chunk.
void HierarchicalOp::read_own(std::size_t index) {
    const Span span = plan_.chunk(index);
    OpenChunk &chunk = open_.at(index);
    ++chunk.inputs_missing;
    if (request_.residual && heads(index)) {
        ++chunk.inputs_missing;
        device_->read_residual(span, [this, index](const Buffer &residual) {
            open_.at(index).residual = residual;
            open_.at(index).lost = pool_.get(plan_.chunk(index).count * request_.residual->element_bytes());
            if (--open_.at(index).inputs_missing == 0) sum_up(index);
        });
    }
    device_->read_input(span, [this, index](const Buffer &input) { take_input(index, rank_, input); });
}

/// A member that does not quantize a chunk keeps its residual.
void HierarchicalOp::keep_residual(Span span) const {
    if (!request_.residual) return;
    if (device_) return device_->keep_residual(span);
    const kernel::Feedback feedback = request_.feedback(span.begin);
    const std::size_t bytes = span.count * request_.residual->element_bytes();
    if (request_.streams && request_.error_decay == 0)  // the input contains the residual (op/streams.h), and was sent exactly
        std::memset(feedback.lost, 0, bytes);
    else
        std::memcpy(feedback.lost, feedback.residual, bytes);
}

/// On a device, the errors are in host memory, and save_residual() copies the new ones to the device.
kernel::Feedback HierarchicalOp::feedback(const OpenChunk &chunk, Span span, std::size_t from) const {
    if (!device_ || !request_.residual) return request_.feedback(span.begin + from);
    const std::size_t offset = from * request_.residual->element_bytes();
    return {chunk.residual.get() + offset, chunk.lost.get() + offset, request_.error_decay};
}

void HierarchicalOp::save_residual(const OpenChunk &chunk, Span span) const {
    if (device_ && request_.residual) device_->write_residual(span, chunk.lost);
}

/// Combines the operands of a piece of a chunk, in the order of ranks. `type`: of `sum`. Any thread.
void HierarchicalOp::add_inputs(std::size_t index, const OpenChunk &chunk, Span piece, op::Type type, std::byte *sum) const {
    const auto &ranks = plan_.operands(index, rank_);
    const std::size_t from = piece.begin - plan_.chunk(index).begin, count = piece.count;
    const auto is_plain = [&](std::size_t place) { return ranks[place] == rank_ || !plan_.combines(index, ranks[place]); };
    alignas(64) std::byte made[2][kSumPieceBytes];  // the first two operands are needed at the same time
    const auto input = [&](std::size_t place) -> const std::byte * {
        const std::byte *const arrived = chunk.inputs[place].get();
        std::byte *const room = made[place % 2];
        if (arrived && (!plan_.is_grid() || ranks[place] == rank_))
            return arrived + from * op::size_of(is_plain(place) ? spec().type : accumulator_);
        if (arrived)
            kernel::dequantize_output(spec().quantization, spec().type, room, arrived + crossing_bytes(from, false), count);
        else if (request_.makes_input())
            request_.streams->read(piece, reinterpret_cast<float *>(room));
        else
            return request_.input(piece.begin);
        return room;
    };
    const std::size_t inputs = chunk.inputs.size();
    alignas(64) std::byte narrow[kSumPieceBytes];
    std::byte *const into = accumulator_ == type ? sum : narrow;
    if (inputs == 1)
        kernel::widen(spec().type, spec().op, into, input(0), count);
    else
        kernel::combine({spec().type, spec().op, is_plain(0), is_plain(1)}, into, input(0), input(1), count);
    for (std::size_t place = 2; place < inputs; ++place)
        kernel::combine({spec().type, spec().op, false, is_plain(place)}, into, into, input(place), count);
    if (into != sum) kernel::widen(spec().type, Op::sum, sum, into, count);
}

/// Writes the sum of all operands of a chunk. It is packed if it goes to another site. Any thread.
void HierarchicalOp::add_chunk(std::size_t index, const OpenChunk &chunk, std::byte *sum) const {
    const Span span = plan_.chunk(index);
    const bool packs = packs_sum(index);
    const op::Type type = sum_type(index);
    alignas(64) std::byte piece[kSumPieceBytes];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i);
        add_inputs(index, chunk, {span.begin + i, n}, type, packs ? piece : sum + i * op::size_of(type));
        if (packs)
            kernel::quantize_input(spec().quantization, wide_, sum + crossing_bytes(i, false), piece, n,
                                   feedback(chunk, span, i));
    }
    if (packs) save_residual(chunk, span);
    if (!heads(index)) keep_residual(span);
}

/// All operands have arrived.
void HierarchicalOp::sum_up(std::size_t index) {
    const OpenChunk &chunk = open_.at(index);
    const std::size_t count = plan_.chunk(index).count;
    const std::size_t bytes = packs_sum(index) ? crossing_bytes(count, false) : count * op::size_of(sum_type(index));
    const Buffer sum = pool_.get(bytes);
    const bool sends = sends_sum(index);
    const bool sampled = sends && is_local(receiver(index));
    const auto add = [=, this, &chunk] {
        add_chunk(index, chunk, sum.get());
        return sends ? checksum_of(sum.get(), bytes, sampled) : 0;
    };
    work.run(add, [=, this](std::uint64_t checksum) { take_own_sum(index, sum, checksum); });
}

void HierarchicalOp::take_own_sum(std::size_t index, const Buffer &sum, std::uint64_t checksum) {
    OpenChunk &chunk = open_.at(index);
    chunk.inputs.clear();
    if (sends_sum(index)) send_sum(index, sum, checksum);
    chunk.complete = !heads(index) || !is_due(index);
    if (!heads(index)) return;
    chunk.sums[site_] = sum;
    if (--chunk.sums_missing == 0 && plan_.completes(index, site_)) complete(index);
}

/// All sums that the final chunk needs have arrived.
void HierarchicalOp::complete(std::size_t index) {
    const Span span = plan_.chunk(index);
    const OpenChunk &chunk = open_.at(index);
    const Buffer packed = quantized() && !sends_sum(index) ? chunk.sums[last_other_site()] : nullptr;
    make_final(index, packed, [this, span, &chunk, packed = packed.get()](std::byte *final) {
        if (!quantized()) return combine_sums(chunk, span, final);
        if (!packed) return combine_packed_sums(chunk, span, final);
        combine_and_pack(chunk, span);
        unpack_final(span, packed, final);
    });
}

/// Combines the sums in the order of sites.
void HierarchicalOp::combine_sums(const OpenChunk &chunk, Span span, std::byte *final) const {
    const std::size_t wide_bytes = op::size_of(wide_);
    alignas(64) std::byte wide[kSumPieceBytes];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i);
        std::byte *const out = final + in_bytes(i);
        std::byte *const sum = wide_ == spec().type ? out : wide;
        const auto of = [&](std::size_t site) { return chunk.sums[site].get() + i * wide_bytes; };
        kernel::combine({spec().type, spec().op, false, false}, sum, of(0), of(1), n);
        for (std::size_t site = 2; site < plan_.sites(); ++site)
            kernel::combine({spec().type, spec().op, false, false}, sum, sum, of(site), n);
        kernel::finish(spec().type, spec().op, out, sum, n, request_.world);
    }
}

/// Both heads unpack both sums, so that they compute the same bits.
void HierarchicalOp::combine_packed_sums(const OpenChunk &chunk, Span span, std::byte *final) const {
    const auto how = spec().quantization;
    alignas(64) std::byte sum[kSumPieceBytes];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i), at = i / kSumPiece * crossing_bytes(kSumPiece, false);
        kernel::dequantize(how, wide_, sum, chunk.sums[0].get() + at, n);
        kernel::dequantize_combine(how, wide_, spec().op, sum, chunk.sums[1].get() + at, sum, n);
        kernel::scale_average(wide_, spec().op, sum, n, request_.world);
        kernel::finish(spec().type, Op::sum, final + in_bytes(i), sum, n, 1);
    }
}

/// The owner's sum is not rounded. Its site stores the values that the other sites unpack. The chunk for those replaces
/// the sum of the last other site.
void HierarchicalOp::combine_and_pack(const OpenChunk &chunk, Span span) const {
    const auto how = spec().quantization;
    const std::size_t last = last_other_site();
    const Buffer &packed = chunk.sums[last];
    alignas(64) std::byte values[kSumPieceBytes];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i), at = i / kSumPiece * crossing_bytes(kSumPiece, false);
        std::byte *const sum = chunk.sums[site_].get() + i * op::size_of(wide_);
        for (std::size_t site = 0; site < plan_.sites(); ++site) {
            if (site == site_ || site == last) continue;
            kernel::dequantize_combine(how, wide_, spec().op, sum, chunk.sums[site].get() + at, sum, n);
        }
        kernel::requantize_final(how, wide_, spec().op, packed.get() + at, sum, values, n, request_.world,
                                 feedback(chunk, span, i));
    }
    save_residual(chunk, span);
}

}  // namespace pccl::peer
