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

/// Returns the memory for a final chunk: the receive buffer or, on a device, `held`.
std::byte *HierarchicalOp::room_for_final(std::size_t index, Buffer &held) {
    const Span span = plan_.chunk(index);
    if (device_) {
        held = device_->room(in_bytes(span.count));
        return held.get();
    }
    save(index);
    return request_.output(span.begin);
}

/// Returns the plain chunk for a device.
Buffer HierarchicalOp::unpack_final(std::size_t index, const std::byte *packed) {
    Buffer held;
    std::byte *const final = room_for_final(index, held);
    if (plan_.is_grid() && !device_)
        store_packed(plan_.chunk(index), packed);
    else
        kernel::dequantize_output(spec().quantization, spec().type, final, packed, plan_.chunk(index).count);
    return held;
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

/// Combines the operands of `count` elements from `from` on, in the order of ranks. `type`: of `sum`.
void HierarchicalOp::add_inputs(std::size_t index, std::size_t from, std::size_t count, op::Type type, std::byte *sum) const {
    const OpenChunk &chunk = open_.at(index);
    const auto &ranks = plan_.operands(index, rank_);
    const auto is_plain = [&](std::size_t place) { return ranks[place] == rank_ || !plan_.combines(index, ranks[place]); };
    const auto input = [&](std::size_t place) {
        const Buffer &arrived = chunk.inputs[place];
        const std::size_t offset = from * op::size_of(is_plain(place) ? spec().type : accumulator_);
        return arrived ? arrived.get() + offset : request_.input(plan_.chunk(index).begin + from);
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

/// All operands have arrived.
void HierarchicalOp::sum_up(std::size_t index) {
    OpenChunk &chunk = open_.at(index);
    const Span span = plan_.chunk(index);
    if (request_.makes_input()) input_of(span, chunk.inputs[operand_of(index, rank_)], pool_);
    const bool sends = sends_sum(index), packs = quantized() && sends && heads(index);
    const op::Type type = heads(index) ? wide_ : accumulator_;
    const std::size_t wide_bytes = op::size_of(type);
    const Buffer sum = pool_.get(packs ? crossing_bytes(span.count, false) : span.count * wide_bytes);
    alignas(64) std::byte piece[kSumPieceBytes];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i);
        add_inputs(index, i, n, type, packs ? piece : sum.get() + i * wide_bytes);
        if (!packs) continue;
        kernel::quantize_input(spec().quantization, wide_, sum.get() + i / kSumPiece * crossing_bytes(kSumPiece, false), piece, n,
                               feedback(chunk, span, i));
    }
    if (packs) save_residual(chunk, span);
    chunk.inputs.clear();
    if (sends) send_sum(index, sum);
    chunk.complete = !heads(index) || !is_due(index);
    if (!heads(index)) return keep_residual(span);
    chunk.sums[site_] = sum;
    if (--chunk.sums_missing == 0 && plan_.completes(index, site_)) complete(index);
}

/// All sums that the final chunk needs have arrived.
void HierarchicalOp::complete(std::size_t index) {
    const Span span = plan_.chunk(index);
    const OpenChunk &chunk = open_.at(index);
    Buffer held, packed;
    if (!quantized())
        combine_sums(chunk, span, room_for_final(index, held));
    else if (sends_sum(index))
        combine_packed_sums(chunk, span, room_for_final(index, held));
    else
        packed = combine_and_pack(chunk, span);
    if (packed) held = unpack_final(index, packed.get());
    finish(index, held, packed);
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

/// The owner's sum is not rounded. Its site stores the values that the other sites unpack. Returns the chunk for those.
Buffer HierarchicalOp::combine_and_pack(const OpenChunk &chunk, Span span) const {
    const auto how = spec().quantization;
    const std::size_t last = site_ + 1 == plan_.sites() ? site_ - 1 : plan_.sites() - 1;  // becomes the final chunk
    const Buffer packed = chunk.sums[last];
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
    return packed;
}

}  // namespace pccl::peer
