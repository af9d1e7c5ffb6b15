// The steps of DeviceSteps on quantized chunks of a ring. See device_steps.h.
//
// Each launch waits behind the program's kernels. So these steps wait until the device has done all earlier ones, and the steps
// of one kind on adjacent chunks then share a launch. The later the device is, the fewer launches it gets.
#include <algorithm>
#include <tuple>
#include <utility>

#include "peer/ops/device_steps.h"

namespace pccl::peer {

/// The look comes after the steps that the present event of the I/O thread still adds.
void DeviceSteps::launch_later(PackedStep step) {
    unlaunched_.push_back(std::move(step));
    if (unlaunched_.size() == 1 && steps_.empty()) post_look(work_->post(), weak_from_this());
}

/// Returns whether the packed bytes of `next` can follow those of `span`, as if both were one chunk.
bool DeviceSteps::continues(op::Span span, op::Span next) const {
    const std::size_t count = span.count + next.count;
    const std::size_t unit = spec().quantization.algorithm == op::Quant::block_scale ? op::kMaxScaleBlock : op::kQuantBlock;
    return span.begin + span.count == next.begin && span.count % unit == 0 && count <= DeviceWork::kMostElements &&
           bytes_of(Form::packed, count) <= work_->received().size();
}

void DeviceSteps::launch_all() {
    std::vector<PackedStep> steps = std::exchange(unlaunched_, {});
    std::ranges::sort(steps, {}, [](const PackedStep &step) { return std::tuple(step.kind, step.span.begin); });
    for (auto first = steps.begin(); first != steps.end();) {
        op::Span span = first->span;
        auto end = std::next(first);
        for (; end != steps.end() && end->kind == first->kind && continues(span, end->span); ++end)
            span.count += end->span.count;
        launch({first, end}, span);
        first = end;
    }
}

/// Makes steps of one kind whose chunks together are `span`.
void DeviceSteps::launch(std::span<const PackedStep> steps, op::Span span) {
    using enum PackedStep::Kind;
    const auto &how = spec();
    const PackedStep::Kind kind = steps.front().kind;
    std::byte *const packed = work_->received().data();
    const auto place_of = [&](const PackedStep &step) { return packed + bytes_of(Form::packed, step.span.begin - span.begin); };
    for (const PackedStep &step : steps) {
        if (step.arrived) to_device(place_of(step), step.arrived, bytes_of(Form::packed, step.span.count));
    }
    const bool unpacks = kind == store || (kind == begin && only_gathers());
    if (unpacks || kind == end) save(span);
    if (kind == begin) {
        queue_.quantize_input(how.quantization, how.type, packed, request_.input(span.begin), span.count,
                              rules_.rounds_inputs ? request_.feedback(span.begin) : kernel::Feedback{});
    } else if (kind == hop) {
        queue_.requantize(how.quantization, how.type, how.op, packed, request_.input(span.begin), span.count,
                          request_.feedback(span.begin));
    } else if (kind == end) {
        queue_.requantize_final(how.quantization, how.type, how.op, packed, input_apart(span), request_.output(span.begin),
                                span.count, request_.world, request_.feedback(span.begin));
    }
    if (unpacks) queue_.dequantize_output(how.quantization, how.type, request_.output(span.begin), packed, span.count);
    for (const PackedStep &step : steps) {
        if (kind == store)
            written(step.done);
        else
            read_and_send(step.span, Form::packed, place_of(step), step.to, step.send, step.done);
    }
}

}  // namespace pccl::peer
