// See train/compute/device_arithmetic.h.
#include "train/compute/device_arithmetic.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <utility>

#include "device/allocation.h"
#include "device/copy.h"
#include "train/compute/squares.h"

namespace pccl::train {
namespace {

using device::OuterCall;

constexpr std::size_t kTrial = std::size_t{4} << 20;         // elements of a trial step
constexpr std::size_t kDigestChunk = std::size_t{1} << 20U;  // bytes that share a checksum

op::Type type_of(const Parameter &p) { return static_cast<op::Type>(p.type); }

class DeviceArithmetic final : public Arithmetic {
public:
    DeviceArithmetic(int device, std::unique_ptr<device::Queue> queue, const std::vector<Parameter> &parameters, void *stream)
        : Arithmetic(parameters, stream), device_(device), queue_(std::move(queue)) {}

    void load(const Fragment &fragment, float *state) override {
        each_segment(fragment, OuterCall::Op::load,
                     [&](OuterCall &call, const Segment &segment) { call.state = state + segment.flat; });
    }
    void store(const Fragment &fragment, const float *state) override {
        each_segment(fragment, OuterCall::Op::store,
                     [&](OuterCall &call, const Segment &segment) { call.state = const_cast<float *>(state) + segment.flat; });
    }
    std::size_t subtract(const Fragment &fragment, const float *start, float *out) override {
        each_segment(fragment, OuterCall::Op::subtract, [&](OuterCall &call, const Segment &segment) {
            call.start = start + segment.flat;
            call.state = out + (segment.flat - fragment.first);
        });
        return first_not_finite(out, fragment.count);
    }
    std::size_t first_not_finite(const Fragment &fragment) override;
    std::size_t mix(const Fragment &fragment, const float *state, float own) override {
        const std::size_t first = first_not_finite(fragment);
        each_segment(fragment, OuterCall::Op::mix, [&](OuterCall &call, const Segment &segment) {
            call.start = state + segment.flat;
            call.rate = own;
        });
        return first;
    }

    void copy(const float *from, float *to, std::size_t count) override { queue_->copy(to, from, count * sizeof(float)); }
    void zero(float *x, std::size_t count) override { queue_->outer({.op = OuterCall::Op::zero, .state = x, .count = count}); }
    void add(float *x, const float *y, std::size_t count) override {
        queue_->outer({.op = OuterCall::Op::sgd, .state = x, .gradient = y, .rate = -1.0F, .count = count});
    }
    void multiply(float *x, float by, std::size_t count) override {
        queue_->outer({.op = OuterCall::Op::multiply, .state = x, .by = by, .count = count});
    }
    void divide(float *x, float by, std::size_t count) override {
        queue_->outer({.op = OuterCall::Op::divide, .state = x, .by = by, .count = count});
    }
    void overlay(float *x, float *q, const float *p, const float *d, float rate, float momentum, std::size_t count) override {
        queue_->outer({.op = OuterCall::Op::overlay,
                       .state = x,
                       .momentum = q,
                       .start = p,
                       .gradient = d,
                       .rate = rate,
                       .by = momentum,
                       .count = count});
    }
    std::size_t first_not_finite(const float *x, std::size_t count) override;
    double squares(const float *x, std::size_t count) override;
    void gather(const float *x, std::span<const op::Span> spans, std::span<float> out) override;
    float value(const float *x) override;
    void set_value(float *x, float value) override;

    std::size_t step(const OuterRule &rule, float *p, float *v, const float *g, const StepFactors &factors, std::size_t count,
                     double &squares) override;
    std::uint64_t digest(const OuterState &state, const Counters &counters) override;
    Status wait_for_own_work() override {
        if (Status done = queue_->drain(); !done && status_) status_ = std::move(done);
        return status_;
    }

private:
    /// Queues one call for each parameter of the fragment. `complete` sets the fields that are not those of the parameter.
    template <class Complete> void each_segment(const Fragment &fragment, OuterCall::Op op, Complete complete) {
        if (stream()) queue_->wait_for(stream());
        for (const Segment &segment : fragment.segments) {
            const Parameter &p = parameters_[segment.parameter];
            OuterCall call{.op = op, .type = type_of(p), .parameters = p.at(segment.first), .count = segment.count};
            complete(call, segment);
            queue_->outer(call);
        }
    }
    std::uint64_t *results(std::size_t count);
    bool make_trial();

    const int device_;
    Status status_;
    device::Memory results_;                      ///< pinned: values that the device returns
    std::size_t room_ = 0;                        ///< 64-bit values for which `results_` has room
    device::Memory trial_;                        ///< of the device, from the first step on
    const std::unique_ptr<device::Queue> queue_;  ///< the last member, because its work uses the others
};

/// Null after an error, which wait() returns.
std::uint64_t *DeviceArithmetic::results(std::size_t count) {
    if (count > room_) {
        static_cast<void>(wait_for_own_work());
        auto memory = device::driver()->allocate_pinned(count * sizeof(std::uint64_t));
        if (!memory) {
            if (status_) status_ = memory.error();
            return nullptr;
        }
        results_ = std::move(*memory);
        room_ = count;
    }
    return reinterpret_cast<std::uint64_t *>(results_.get());
}

std::size_t DeviceArithmetic::first_not_finite(const float *x, std::size_t count) {
    std::uint64_t *const found = results(1);
    if (!found) return count;
    queue_->first_not_finite(found, op::Type::f32, x, count);
    return wait_for_own_work() ? *found : count;
}

std::size_t DeviceArithmetic::first_not_finite(const Fragment &fragment) {
    std::uint64_t *const found = results(fragment.segments.size());
    if (!found) return fragment.count;
    if (stream()) queue_->wait_for(stream());
    for (std::size_t i = 0; i < fragment.segments.size(); ++i) {
        const Segment &segment = fragment.segments[i];
        const Parameter &p = parameters_[segment.parameter];
        queue_->first_not_finite(found + i, type_of(p), p.at(segment.first), segment.count);
    }
    if (!wait_for_own_work()) return fragment.count;
    for (std::size_t i = 0; i < fragment.segments.size(); ++i) {
        const Segment &segment = fragment.segments[i];
        if (found[i] != segment.count) return segment.flat + found[i] - fragment.first;
    }
    return fragment.count;
}

double DeviceArithmetic::squares(const float *x, std::size_t count) {
    const std::size_t lanes = (count + device::kSquareRun - 1) / device::kSquareRun * device::kSquareLanes;
    auto *const sums = reinterpret_cast<float *>(results(lanes / 2));
    if (!sums || count == 0) return 0.0;
    queue_->outer({.op = OuterCall::Op::squares, .state = sums, .gradient = x, .count = lanes, .summed = count});
    return wait_for_own_work() ? sum_of_lanes({sums, lanes}) : 0.0;
}

void DeviceArithmetic::gather(const float *x, std::span<const op::Span> spans, std::span<float> out) {
    auto *const pinned = reinterpret_cast<float *>(results(out.size() / 2 + 1));
    if (!pinned) return;
    std::size_t at = 0;
    for (const op::Span span : spans)
        queue_->copy(pinned + std::exchange(at, at + span.count), x + span.begin, span.count * sizeof(float));
    if (wait_for_own_work()) std::copy_n(pinned, out.size(), out.begin());
}

float DeviceArithmetic::value(const float *x) {
    std::uint64_t *const word = results(1);
    if (!word) return 0.0F;
    queue_->copy(word, x, sizeof(float));
    if (!wait_for_own_work()) return 0.0F;
    float out = 0.0F;
    std::memcpy(&out, word, sizeof out);
    return out;
}

void DeviceArithmetic::set_value(float *x, float value) {
    std::uint64_t *const word = results(1);
    if (!word || !wait_for_own_work()) return;
    std::memcpy(word, &value, sizeof value);
    queue_->copy(x, word, sizeof value);
    static_cast<void>(wait_for_own_work());  // the word is used again
}

bool DeviceArithmetic::make_trial() {
    if (trial_) return true;
    auto memory = device::allocate(device_, 2 * kTrial * sizeof(float));
    if (memory)
        trial_ = std::move(*memory);
    else if (status_)
        status_ = memory.error();
    return static_cast<bool>(trial_);
}

/// The step is first made on copies, because it must change all elements or none.
std::size_t DeviceArithmetic::step(const OuterRule &rule, float *p, float *v, const float *g, const StepFactors &factors,
                                   std::size_t count, double &squares) {
    squares = 0.0;
    if (!make_trial()) return count;
    constexpr std::array kSteps = {OuterCall::Op::sgd, OuterCall::Op::heavy_ball, OuterCall::Op::nesterov,
                                   OuterCall::Op::nesterov};
    OuterCall call{
        .op = kSteps[rule.config().outer_optimizer], .rate = factors.rate, .by = factors.momentum, .push = rule.push_of(factors)};
    auto *const trial_p = reinterpret_cast<float *>(trial_.get());
    float *const trial_v = v ? trial_p + kTrial : nullptr;
    // Each wait can take as long as a kernel of the program, so there is one for all pieces.
    const std::size_t pieces = (count + kTrial - 1) / kTrial;
    std::uint64_t *const found = results(2 * pieces);
    if (!found) return count;
    for (std::size_t piece = 0; piece < pieces; ++piece) {
        const std::size_t i = piece * kTrial;
        call.count = std::min(kTrial, count - i);
        copy(p + i, trial_p, call.count);
        if (v) copy(v + i, trial_v, call.count);
        call.state = trial_p;
        call.momentum = trial_v;
        call.gradient = g + i;
        queue_->outer(call);
        queue_->first_not_finite(found + piece, op::Type::f32, trial_p, call.count);
        if (v) queue_->first_not_finite(found + pieces + piece, op::Type::f32, trial_v, call.count);
    }
    if (!wait_for_own_work()) return count;
    for (std::size_t piece = 0; piece < pieces; ++piece) {
        const std::size_t first = v ? std::min(found[piece], found[pieces + piece]) : found[piece];
        if (first != std::min(kTrial, count - piece * kTrial)) return piece * kTrial + first;
    }
    call.count = count;
    call.state = p;
    call.momentum = v;
    call.gradient = g;
    queue_->outer(call);
    return count;
}

std::uint64_t DeviceArithmetic::digest(const OuterState &state, const Counters &counters) {
    const std::size_t bytes = state.size * sizeof(float), chunks = (bytes + kDigestChunk - 1) / kDigestChunk;
    std::uint64_t *const sums = results(2 * chunks);
    if (!sums) return 0;
    queue_->chunk_checksums(sums, state.parameters, bytes);
    if (state.momentum) queue_->chunk_checksums(sums + chunks, state.momentum, bytes);
    if (!wait_for_own_work()) return 0;
    return digest_of(counters, {sums, chunks}, {sums + chunks, state.momentum ? chunks : 0});
}

}  // namespace

Result<std::unique_ptr<Arithmetic>> make_device_arithmetic(device::Place device, const std::vector<Parameter> &parameters,
                                                           void *stream) {
    auto queue = device::make_queue(device);
    if (!queue) return queue.error();
    return std::unique_ptr<Arithmetic>(std::make_unique<DeviceArithmetic>(device.device, std::move(*queue), parameters, stream));
}

}  // namespace pccl::train
