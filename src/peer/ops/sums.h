// Adds the operands of a chunk in host memory, in their order, and in pieces that stay in the first-level cache. Any thread.
#pragma once

#include <vector>

#include "collective/routes.h"
#include "kernel/quantize.h"
#include "peer/memory/packed.h"
#include "peer/ops/request.h"

namespace pccl::peer {

using collective::Form;

struct Operand {
    Buffer bytes;  ///< It is null for this member's input, which then comes from the send buffer or from the streams.
    Form form = Form::plain;
    bool is_own = false;  ///< It is this member's input, or its sum.
};
using Operands = std::vector<Operand>;

class Sums {
public:
    explicit Sums(const ReduceRequest &request);

    std::size_t bytes_of(Form form, std::size_t elements) const;

    /// Writes the sum in this form. `feedback` applies if the form is packed.
    void add(op::Span span, const Operands &operands, Form form, std::byte *sum, kernel::Feedback feedback) const;
    /// Returns the operand that finish() replaces by the quantized final chunk, or null if that chunk is not quantized.
    static Buffer packed_result(const Operands &operands);
    /// Writes the final values. With a packed_result(), they are those that the other members will unpack, and `final` can be
    /// null. `final` can be this member's input.
    void finish(op::Span span, const Operands &operands, std::byte *final, kernel::Feedback feedback) const;

private:
    struct Piece;
    template <class Step> void for_each_piece(op::Span span, kernel::Feedback feedback, const Step &step) const;
    const std::byte *values(const Piece &piece, const Operand &operand, std::byte *room) const;
    void accumulate(const Piece &piece, const Operands &operands, std::byte *sum) const;
    void finish_packed(const Piece &piece, const Operands &operands, std::byte *packed, std::byte *final) const;

    const ReduceRequest &request_;
    const op::Type accumulator_;
    const op::Type unrounded_;
};

}  // namespace pccl::peer
