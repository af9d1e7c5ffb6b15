// An all-reduce of float32 in host memory whose input, result and rounding errors need not exist as whole buffers.
//
// The operation asks for each chunk of the input when it needs it, and hands over results in the form in which they arrive. Its
// frames and bits are those of the same operation on buffers. It cannot be repaired. Several threads can call read(), arrived(),
// arrived_packed() and will_round_again() at once, for different spans.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "op/quantization.h"
#include "op/span.h"
#include "op/sparse.h"

namespace pccl::op {

/// The steps at which a member rounds its input: kernel::quantize_input, requantize and requantize_final.
enum class Rounding : std::uint8_t { start, hop, owner };

class Streams {
public:
    virtual ~Streams() = default;

    /// False: the operation has a send buffer, or sends nothing.
    virtual bool makes_input() const = 0;
    /// True if the input of an element is gone once its result has been written.
    virtual bool overwrites_input() const = 0;
    /// The operation will be launched with these settings. `decay` is that of error feedback. Returns the decay to use:
    /// 0 if the input contains the residual.
    virtual double begin(Quantization how, double decay) = 0;
    virtual void read(Span span, float *out) = 0;

    /// The receive buffer has the result of the span, which is still in the cache. Not all algorithms call this.
    virtual void arrived(Span span) = 0;
    /// The result of the span, which is not written to the receive buffer. Returns a copy that lasts until the operation ends.
    virtual const std::byte *arrived_packed(Span span, const std::byte *packed) = 0;
    /// As arrived_packed(). False: the bytes are not well-formed.
    virtual bool arrived_sparse(SparseValues format, Span span, std::span<const std::byte> packed) = 0;

    /// A piece (kernel/rounding.h) is about to be rounded with error feedback. `partial` is the packed sum of others, except at
    /// the start. True: the operation does not write the errors, because this object can compute them again.
    virtual bool will_round_again(Rounding step, Span span, const std::byte *partial) = 0;
    /// The packed entries that a sparse all-reduce sends. It writes no residual.
    virtual void sends_sparse(SparseValues format, std::span<const std::byte> packed) = 0;
};

}  // namespace pccl::op
