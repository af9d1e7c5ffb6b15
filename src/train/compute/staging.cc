// See train/compute/staging.h.
#include "train/compute/staging.h"

#include <algorithm>
#include <thread>

#include <pccl/extend.h>

#include "base/units.h"
#include "device/allocation.h"
#include "device/copy.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kSmallestBuffer = std::size_t{1} << 20U;

/// Each part of the buffer begins at an address that suits all types.
std::size_t aligned_bytes(const Parameter &parameter, std::size_t count) {
    return (count * parameter_bytes(parameter.type) + sizeof(float) - 1) / sizeof(float) * sizeof(float);
}

bool is_on_gpu(const Parameter &parameter, device::Place place) {
    return !place.host() && parameter.place == place && !parameter.mover;
}

void warn_of_small_buffer(std::size_t bytes, std::size_t wanted_bytes) {
    const std::string lacking = bytes_text(static_cast<double>(wanted_bytes - bytes));
    pcclLogWarning(("the GPU has room for only " + bytes_text(static_cast<double>(bytes)) + " of the " +
                    bytes_text(static_cast<double>(wanted_bytes)) + " that hide a sync. It waits in each sync while the other " +
                    lacking + " cross the bus twice. Free " + lacking + " of its memory, and restart")
                       .c_str());
}

}  // namespace

device::Place Staging::gpu() const {
    const auto first = std::ranges::find_if(parameters_, [](const Parameter &one) { return !one.mover && !one.place.host(); });
    return first == parameters_.end() ? device::Place{} : first->place;
}

std::size_t Staging::wanted_bytes(const Layout &layout) const {
    const device::Place place = gpu();
    std::size_t most = 0;
    for (const Fragment &fragment : layout.fragments) {
        std::size_t bytes = 0;
        std::size_t room = layout.size / parts_of_model_;
        for (const Segment &segment : fragment.segments) {
            if (!is_on_gpu(parameters_[segment.parameter], place)) break;
            const std::size_t count = std::min(segment.count, room);
            bytes += aligned_bytes(parameters_[segment.parameter], count);
            room -= count;
        }
        most = std::max(most, bytes);
    }
    return most;
}

void Staging::lend(std::span<std::byte> memory) {
    is_lent_ = true;
    memory_ = memory;
}

void Staging::reserve(const Layout &layout) {
    const std::size_t wanted = is_lent_ ? 0 : wanted_bytes(layout);
    if (wanted <= tried_bytes_) return;
    if (passes_ && !passes_->drain()) return;  // the next pass reports the error
    tried_bytes_ = wanted;
    owned_.reset();
    memory_ = {};
    for (std::size_t bytes = wanted; !owned_ && bytes >= std::min(wanted, kSmallestBuffer); bytes /= 2) {
        if (auto memory = device::allocate(gpu().device, bytes)) {
            owned_ = std::move(*memory);
            memory_ = {owned_.get(), bytes};
        }
    }
    if (memory_.size() < wanted) warn_of_small_buffer(memory_.size(), wanted);
}

bool Staging::holds_all(const Layout &layout) const {
    const device::Place place = gpu();
    return std::ranges::all_of(parameters_, [&](const Parameter &one) { return is_on_gpu(one, place); }) &&
           wanted_bytes(layout) <= memory_.size() && device::place_of(memory_.data()) == place;
}

void Staging::divide(const Fragment &fragment) {
    const device::Place place = memory_.empty() ? device::Place{} : device::place_of(memory_.data());
    const bool has_buffer = place == gpu();
    parts_.clear();
    sources_.clear();
    staged_ = {fragment.first, 0, {}};
    std::size_t used = 0;
    for (Segment segment : fragment.segments) {
        const Parameter &parameter = parameters_[segment.parameter];
        if (!has_buffer || !is_on_gpu(parameter, place)) break;
        const std::size_t room = (memory_.size() - used) / sizeof(float) * sizeof(float) / parameter_bytes(parameter.type);
        const bool is_cut = segment.count > room;
        segment.count = std::min(segment.count, room);
        if (segment.count != 0) {
            staged_.segments.push_back({parts_.size(), 0, segment.count, segment.flat});
            parts_.push_back({"", memory_.data() + used, segment.count, parameter.type, place});
            sources_.push_back(segment);
        }
        staged_.count += segment.count;
        used += aligned_bytes(parameter, segment.count);
        if (is_cut) break;
    }
    rest_ = {fragment.first + staged_.count, fragment.count - staged_.count, {}};
    for_each_segment(fragment, rest_.first, rest_.count, [this](const Segment &part) { rest_.segments.push_back(part); });
}

Status Staging::open() {
    const device::Place place = gpu();
    if (place.host() || (passes_ && opened_ == place)) return {};
    auto queue = device::make_queue(place);
    if (!queue) return queue.error();
    auto values = make_arithmetic(state_, parts_, nullptr);
    if (!values) return values.error();
    if (ParameterAccess *const access = (*values)->access(); access && !access->open(place)) return access->status();
    passes_ = std::move(*queue);
    values_ = std::move(*values);
    opened_ = place;
    return {};
}

Status Staging::make_pass(void *stream, const std::function<void(const Parameter &buffer, void *parameters)> &queue_part) {
    if (parts_.empty()) return {};
    PCCL_TRY(open());
    if (stream) passes_->wait_for(stream);
    for (std::size_t i = 0; i < parts_.size(); ++i)
        queue_part(parts_[i], parameters_[sources_[i].parameter].at(sources_[i].first));
    if (!stream) return passes_->drain();
    passes_->release_to(stream);
    const Result<bool> is_sound = passes_->passed(0);
    return is_sound ? Status{} : is_sound.error();
}

Status Staging::take(const Fragment &fragment, void *stream) {
    divide(fragment);
    PCCL_TRY(make_pass(stream, [this](const Parameter &buffer, void *parameters) {
        passes_->copy(buffer.data, parameters, buffer.count * parameter_bytes(buffer.type));
    }));
    if (!parts_.empty()) taken_ = passes_->mark();
    return {};
}

bool Staging::fits_parameters() const {
    return std::ranges::equal(parts_, sources_, [this](const Parameter &part, const Segment &source) {
        const Parameter &parameter = parameters_[source.parameter];
        return is_on_gpu(parameter, part.place) && parameter.type == part.type;
    });
}

Status Staging::correct(void *stream) {
    return make_pass(stream, [this](const Parameter &buffer, void *parameters) {
        passes_->outer({.op = device::OuterCall::Op::correct,
                        .type = static_cast<op::Type>(buffer.type),
                        .parameters = parameters,
                        .count = buffer.count,
                        .correction = buffer.data});
    });
}

void Staging::call_after(void *stream, std::function<void()> then) {
    if (!passes_) return;
    passes_->follow(stream);
    passes_->call(std::move(then));
}

Result<bool> Staging::await_taken(std::chrono::duration<double> limit) {
    constexpr std::chrono::microseconds kLook{200};
    if (parts_.empty()) return true;
    const auto deadline = std::chrono::steady_clock::now() + limit;
    for (;; std::this_thread::sleep_for(kLook)) {
        Result<bool> has_passed = passes_->passed(taken_);
        if (!has_passed || *has_passed || std::chrono::steady_clock::now() > deadline) return has_passed;
    }
}

}  // namespace pccl::train
