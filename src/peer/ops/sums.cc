// See sums.h.
#include "peer/ops/sums.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <ranges>

#include "kernel/reduce.h"

namespace pccl::peer {
namespace {

/// This many elements are added at a time.
constexpr std::size_t kSumPiece = kernel::kMaxFinish;
static_assert(kSumPiece % op::kMaxScaleBlock == 0);

constexpr std::size_t kLargestElementBytes = std::ranges::max(op::kTypeTable, {}, &op::TypeRow::bits).bits / 8;

/// The memory for one piece of any type. It is not initialized.
struct alignas(64) PieceRoom : std::array<std::byte, kSumPiece * kLargestElementBytes> {};

const Operand &own_of(const Operands &operands) { return *std::ranges::find(operands, true, &Operand::is_own); }

}  // namespace

struct Sums::Piece {
    op::Span span;           ///< These are elements of the whole buffer.
    std::size_t offset = 0;  ///< This many elements of the chunk precede them.
    kernel::Feedback feedback;
};

Sums::Sums(const ReduceRequest &request)
    : request_(request), accumulator_(op::accumulator(request.spec.type, request.spec.op)),
      unrounded_(kernel::compute_type(request.spec.type)) {}

std::size_t Sums::bytes_of(Form form, std::size_t elements) const {
    if (form == Form::packed) return kernel::packed_bytes(request_.spec.quantization, request_.spec.type, elements);
    return elements * op::size_of(form == Form::plain ? request_.spec.type : form == Form::wide ? accumulator_ : unrounded_);
}

template <class Step> void Sums::for_each_piece(op::Span span, kernel::Feedback feedback, const Step &step) const {
    for (std::size_t offset = 0; offset < span.count; offset += kSumPiece) {
        step(Piece{{span.begin + offset, std::min(kSumPiece, span.count - offset)}, offset, feedback});
        if (!feedback) continue;
        feedback.residual = static_cast<const std::byte *>(feedback.residual) + bytes_of(Form::unrounded, kSumPiece);
        feedback.lost = static_cast<std::byte *>(feedback.lost) + bytes_of(Form::unrounded, kSumPiece);
    }
}

/// Returns a piece of an operand, which is unpacked or made in `room` if that is necessary.
const std::byte *Sums::values(const Piece &piece, const Operand &operand, std::byte *room) const {
    const std::byte *const bytes = operand.bytes ? operand.bytes.get() + bytes_of(operand.form, piece.offset) : nullptr;
    if (bytes && operand.form != Form::packed) return bytes;
    if (bytes)
        kernel::dequantize_output(request_.spec.quantization, request_.spec.type, room, bytes, piece.span.count);
    else if (request_.makes_input())
        request_.streams->read(piece.span, reinterpret_cast<float *>(room));
    else
        return request_.input(piece.span.begin);
    return room;
}

/// Writes a wide sum. Only the last addition writes to `sum`, which can therefore be an operand.
void Sums::accumulate(const Piece &piece, const Operands &operands, std::byte *sum) const {
    const op::OperationSpec &spec = request_.spec;
    PieceRoom so_far;
    PieceRoom made;
    const std::byte *left = values(piece, operands.front(), so_far.data());
    if (operands.size() == 1) return kernel::widen(spec.type, spec.op, sum, left, piece.span.count);
    // Only float32 is unpacked or made here, so the first addition can overwrite its operand in `so_far`.
    for (std::size_t i = 1; i < operands.size(); ++i) {
        const kernel::Combine how{spec.type, spec.op, i == 1 && operands[0].form != Form::wide, operands[i].form != Form::wide};
        std::byte *const out = i + 1 == operands.size() ? sum : so_far.data();
        kernel::combine(how, out, left, values(piece, operands[i], made.data()), piece.span.count);
        left = out;
    }
}

void Sums::add(op::Span span, const Operands &operands, Form form, std::byte *sum, kernel::Feedback feedback) const {
    const op::OperationSpec &spec = request_.spec;
    for_each_piece(span, feedback, [&](const Piece &piece) {
        std::byte *const out = sum + bytes_of(form, piece.offset);
        if (form == Form::wide) return accumulate(piece, operands, out);
        PieceRoom narrow;
        if (form == Form::plain)
            return void(std::memcpy(out, values(piece, operands.front(), narrow.data()), bytes_of(form, piece.span.count)));
        PieceRoom unpacked;
        std::byte *const unrounded = form == Form::packed ? unpacked.data() : out;
        accumulate(piece, operands, accumulator_ == unrounded_ ? unrounded : narrow.data());
        if (accumulator_ != unrounded_) kernel::widen(spec.type, op::Op::sum, unrounded, narrow.data(), piece.span.count);
        if (form == Form::packed)
            kernel::quantize_input(spec.quantization, unrounded_, out, unrounded, piece.span.count, piece.feedback);
    });
}

/// Where this member's own sum is packed too, the other head computes the same final chunk, so nobody needs it packed.
Buffer Sums::packed_result(const Operands &operands) {
    const auto last = std::ranges::find(operands.rbegin(), operands.rend(), Form::packed, &Operand::form);
    return last == operands.rend() || own_of(operands).form == Form::packed ? nullptr : last->bytes;
}

void Sums::finish(op::Span span, const Operands &operands, std::byte *final, kernel::Feedback feedback) const {
    const op::OperationSpec &spec = request_.spec;
    std::byte *const packed = packed_result(operands).get();
    for_each_piece(span, feedback, [&](const Piece &piece) {
        std::byte *const out = final ? final + request_.in_bytes(piece.offset) : nullptr;
        if (spec.quantized()) return finish_packed(piece, operands, packed, out);
        PieceRoom wide;
        std::byte *const sum = accumulator_ == spec.type ? out : wide.data();
        accumulate(piece, operands, sum);
        kernel::finish(spec.type, spec.op, out, sum, piece.span.count, request_.world);
    });
}

void Sums::finish_packed(const Piece &piece, const Operands &operands, std::byte *packed, std::byte *final) const {
    const op::OperationSpec &spec = request_.spec;
    const auto how = spec.quantization;
    const std::size_t count = piece.span.count;
    const std::size_t at = bytes_of(Form::packed, piece.offset);
    const Operand &own = own_of(operands);
    PieceRoom room;
    bool has_sum = own.form == Form::unrounded;
    std::byte *const sum = has_sum ? own.bytes.get() + bytes_of(own.form, piece.offset) : room.data();
    for (const Operand &operand : operands) {
        if (operand.form != Form::packed || (own.form == Form::unrounded && operand.bytes.get() == packed)) continue;
        if (std::exchange(has_sum, true))
            kernel::dequantize_combine(how, unrounded_, spec.op, sum, operand.bytes.get() + at, sum, count);
        else
            kernel::dequantize(how, unrounded_, sum, operand.bytes.get() + at, count);
    }
    PieceRoom result;
    if (own.form == Form::packed) {  // Both heads have unpacked both sums, so they compute the same bits.
        kernel::scale_average(unrounded_, spec.op, sum, count, request_.world);
        kernel::finish(spec.type, op::Op::sum, final, sum, count, 1);
    } else if (own.form == Form::unrounded) {  // The sum of the owner's site is rounded only as a part of the result.
        kernel::requantize_final(how, unrounded_, spec.op, packed + at, sum, result.data(), count, request_.world,
                                 piece.feedback);
        if (final) kernel::dequantize_output(how, spec.type, final, packed + at, count);
    } else {  // The owner's input is rounded once, as all others are. So the error does not depend on who owns an element.
        PieceRoom made;
        const std::byte *input = values(piece, own, made.data());
        if (input == final) input = static_cast<std::byte *>(std::memcpy(made.data(), input, request_.in_bytes(count)));
        kernel::finish_one_hop(how, spec.type, spec.op, packed + at, sum, input, final ? final : result.data(), count,
                               request_.world, piece.feedback);
    }
}

}  // namespace pccl::peer
