// The arithmetic of a hierarchical all-reduce, in pieces that stay in the first-level cache. See hierarchical_op.h.
#include <algorithm>
#include <cstring>

#include "kernel/quantize.h"
#include "kernel/reduce.h"
#include "peer/device_steps.h"
#include "peer/hierarchical_op.h"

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

/// On a device: reads this member's input to a chunk that it heads, and the error feedback of the chunk.
void HierarchicalOp::read_own(std::size_t index) {
    const Span span = plan_.chunk(index);
    Headed &chunk = headed(index);
    ++chunk.inputs_missing;
    if (request_.residual) {
        ++chunk.inputs_missing;
        device_->read_residual(span, [this, index](const Buffer &residual) {
            headed(index).residual = residual;
            headed(index).lost = pool_.get(plan_.chunk(index).count * request_.residual->element_bytes());
            if (--headed(index).inputs_missing == 0) sum_up(index);
        });
    }
    device_->read_input(span, [this, index](const Buffer &input) { take_input(index, plan_.place_of(rank_), input); });
}

/// A member that does not quantize a chunk keeps its residual.
void HierarchicalOp::keep_residual(Span span) const {
    if (!request_.residual) return;
    if (device_) return device_->keep_residual(span);
    const kernel::Feedback feedback = request_.feedback(span.begin);
    std::memcpy(feedback.lost, feedback.residual, span.count * request_.residual->element_bytes());
}

/// On a device, the errors are in host memory, and save_residual() copies the new ones to the device.
kernel::Feedback HierarchicalOp::feedback(const Headed &chunk, Span span, std::size_t from) const {
    if (!device_ || !request_.residual) return request_.feedback(span.begin + from);
    const std::size_t offset = from * request_.residual->element_bytes();
    return {chunk.residual.get() + offset, chunk.lost.get() + offset, request_.error_decay};
}

void HierarchicalOp::save_residual(const Headed &chunk, Span span) const {
    if (device_ && request_.residual) device_->write_residual(span, chunk.lost);
}

/// Combines the inputs of the site to `count` elements from `from` on, in the order of ranks.
void HierarchicalOp::add_inputs(const Headed &chunk, Span span, std::size_t from, std::size_t count, std::byte *sum) const {
    const auto input = [&](std::size_t place) {
        const Buffer &arrived = chunk.inputs[place];
        return arrived ? arrived.get() + in_bytes(from) : request_.input(span.begin + from);
    };
    const std::size_t inputs = chunk.inputs.size();
    alignas(64) std::byte narrow[kSumPieceBytes];
    std::byte *const into = accumulator_ == wide_ ? sum : narrow;
    if (inputs == 1)
        kernel::widen(spec().type, spec().op, into, input(0), count);
    else
        kernel::combine({spec().type, spec().op, true, true}, into, input(0), input(1), count);
    for (std::size_t place = 2; place < inputs; ++place)
        kernel::combine({spec().type, spec().op, false, true}, into, into, input(place), count);
    if (into != sum) kernel::widen(spec().type, Op::sum, sum, into, count);
}

/// All inputs of the site have arrived.
void HierarchicalOp::sum_up(std::size_t index) {
    Headed &chunk = headed(index);
    const Span span = plan_.chunk(index);
    const bool sends = sends_sum(index), packs = quantized() && sends;
    const std::size_t wide_bytes = op::size_of(wide_);
    const Buffer sum = pool_.get(packs ? crossing_bytes(span.count, false) : span.count * wide_bytes);
    alignas(64) std::byte piece[kSumPieceBytes];
    for (std::size_t i = 0; i < span.count; i += kSumPiece) {
        const std::size_t n = std::min(kSumPiece, span.count - i);
        add_inputs(chunk, span, i, n, packs ? piece : sum.get() + i * wide_bytes);
        if (!packs) continue;
        kernel::quantize_input(spec().quantization, wide_, sum.get() + i / kSumPiece * crossing_bytes(kSumPiece, false), piece, n,
                               feedback(chunk, span, i));
    }
    if (packs) save_residual(chunk, span);
    chunk.inputs.clear();
    chunk.sums[site_] = sum;
    if (sends) send_sum(index, sum);
    if (!is_due(index)) chunk.complete = true;
    if (--chunk.sums_missing == 0 && plan_.completes(index, site_)) complete(index);
}

/// All sums that the final chunk needs have arrived.
void HierarchicalOp::complete(std::size_t index) {
    const Span span = plan_.chunk(index);
    const Headed &chunk = headed(index);
    Buffer held, packed;
    std::byte *const final = room_for_final(index, held);
    if (!quantized())
        combine_sums(chunk, span, final);
    else if (sends_sum(index))
        combine_packed_sums(chunk, span, final);
    else
        packed = combine_and_pack(chunk, span, final);
    finish(index, held, packed);
}

/// Combines the sums in the order of sites.
void HierarchicalOp::combine_sums(const Headed &chunk, Span span, std::byte *final) const {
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
void HierarchicalOp::combine_packed_sums(const Headed &chunk, Span span, std::byte *final) const {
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
Buffer HierarchicalOp::combine_and_pack(const Headed &chunk, Span span, std::byte *final) const {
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
        kernel::dequantize_output(how, spec().type, final + in_bytes(i), packed.get() + at, n);
    }
    save_residual(chunk, span);
    return packed;
}

}  // namespace pccl::peer
