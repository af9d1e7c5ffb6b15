// The arithmetic of a trainer on its flat outer state and on the caller's parameters, by the processor that holds the outer
// state.
//
// Guarantee: the host and a device give the same bits (train/simd/vector.h, device/outer_element.h). Functions of a device
// return before their work has ended, except those with a result. After an error of a device the values are undefined, so callers
// call wait() before values leave this peer. One thread at a time.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/result.h"
#include "op/span.h"
#include "train/compute/outer_rule.h"
#include "train/state/layout.h"
#include "train/state/outer_state.h"
#include "train/state/parameter_access.h"

namespace pccl::train {

class Arithmetic {
public:
    /// `stream` is the stream on which the program uses the parameters, or null.
    Arithmetic(const std::vector<Parameter> &parameters, void *stream) : parameters_(parameters), stream_(stream) {}
    virtual ~Arithmetic() = default;

    // Between the parameters and the flat state. `state` and the other pointers are element 0 of a flat buffer.

    /// state = parameters
    virtual void load(const Fragment &fragment, float *state) = 0;
    /// parameters = state
    virtual void store(const Fragment &fragment, const float *state) = 0;
    /// out = start - parameters, where `out` is the fragment's first element. Returns the first element of the fragment for which
    /// this is not finite, and leaves the elements after it undefined; `fragment.count` if all are finite.
    virtual std::size_t subtract(const Fragment &fragment, const float *start, float *out) = 0;
    /// The first parameter that is not finite, as an element of the fragment; `fragment.count` if all are finite.
    virtual std::size_t first_not_finite(const Fragment &fragment) = 0;
    /// parameters = own parameters + (1 - own) state. Returns as first_not_finite() did before the call. The parameters are
    /// undefined unless all were finite.
    virtual std::size_t mix(const Fragment &fragment, const float *state, float own) = 0;
    /// parameters = state - (from - parameters), which can overwrite `from`. Returns as subtract() does. The parameters are
    /// undefined unless all is finite.
    virtual std::size_t follow(const Fragment &fragment, float *from, const float *state);
    /// As subtract() from `base`, and then base = parameters.
    virtual std::size_t take_steps(const Fragment &fragment, float *base, float *out);
    /// parameters = state - (base - parameters). `base` moves as far as they do after rounding, so that parameters of 16 bits do
    /// not report their rounding as a step. Returns as subtract() does; both are undefined unless all is finite.
    virtual std::size_t rebase(const Fragment &fragment, float *base, const float *state);

    // On parts of flat buffers.

    virtual void copy(const float *from, float *to, std::size_t count) = 0;
    virtual void zero(float *x, std::size_t count) = 0;
    virtual void add(float *x, const float *y, std::size_t count) = 0;
    virtual void multiply(float *x, float by, std::size_t count) = 0;
    virtual void divide(float *x, float by, std::size_t count) = 0;
    /// q = momentum q + d; x = p - rate (d + momentum q)
    virtual void overlay(float *x, float *q, const float *p, const float *d, float rate, float momentum, std::size_t count) = 0;
    virtual std::size_t first_not_finite(const float *x, std::size_t count) = 0;
    /// The sum of the squares, as in train/compute/squares.h.
    virtual double squares(const float *x, std::size_t count) = 0;
    /// Copies the spans of `x`, one after another, to host memory.
    virtual void gather(const float *x, std::span<const op::Span> spans, std::span<float> out) = 0;
    virtual float value(const float *x) = 0;
    virtual void set_value(float *x, float value) = 0;

    /// The step of the outer optimizer, if all new values are finite. Otherwise changes nothing and returns the first element
    /// that would not be finite; `count` after a step. `squares`: see OuterRule::step().
    virtual std::size_t step(const OuterRule &rule, float *p, float *v, const float *g, const StepFactors &factors,
                             std::size_t count, double &squares) = 0;
    /// OuterState::digest()
    virtual std::uint64_t digest(const OuterState &state, const Counters &counters) = 0;

    /// Waits for all work, including that on the stream of queue_on(). Returns the first error of a device.
    Status wait();
    /// As wait(), without the work on the program's stream.
    virtual Status wait_for_own_work() = 0;

    /// Until a call with null, the program has not waited for its GPU, and uses the parameters on this stream.
    void queue_on(void *stream);
    void *queued_on() const { return queued_on_; }
    /// Null if the state is on a device.
    virtual ParameterAccess *access() { return nullptr; }

protected:
    /// Returns the stream for which a use of the parameters must wait, or null.
    void *stream() const { return queued_on_ ? queued_on_ : stream_; }

    const std::vector<Parameter> &parameters_;

private:
    std::size_t add_steps(const Fragment &fragment, float *from, const float *state);

    void *const stream_;
    void *queued_on_ = nullptr;
};

/// The arithmetic for an outer state on `device`, or in host memory. `parameters` must outlive it; it may be empty if only flat
/// buffers are used. `stream`: the stream on which the program uses the parameters, or null.
Result<std::unique_ptr<Arithmetic>> make_arithmetic(device::Place device, const std::vector<Parameter> &parameters, void *stream);

}  // namespace pccl::train
