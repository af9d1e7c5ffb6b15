// See train/core/model.h.
#include "train/core/model.h"

#include <algorithm>
#include <utility>

#include "base/arguments.h"
#include "base/resources.h"
#include "train/settings/memory_need.h"
#include "train/settings/method_table.h"
#include "train/state/parameter_access.h"

namespace pccl::train {

Status Model::open(std::size_t frozen) {
    if (config_.outer_state_device == pcclDeviceCuda) {
        place_ = parameters_.front().place;
        if (place_.host())
            return invalid(
                "`outer_state_device` is pcclDeviceCuda, and the parameters are in host memory. Use pcclDeviceCpu, or move "
                "them to a device");
    }
    auto arithmetic = make_arithmetic(place_, parameters_, config_.stream);
    if (!arithmetic) return arithmetic.error();
    arithmetic_ = std::move(*arithmetic);
    PCCL_TRY(allocate(parameters_, parameters_.size() + frozen, layout_, state_));
    index_parameters();
    if (place_.host() && !are_on_host(parameters_)) touch_ahead();
    take_parameters();
    return arithmetic_->wait();
}

/// A first write to a page takes several times as long as a later one, and a GPU would wait for that in the first syncs. An
/// average that is streamed and packed writes only a part of its buffer.
void Model::touch_ahead() {
    const MethodTraits &method = traits_of(config_);
    const bool is_packed = config_.quantization.algorithm != pcclQuantNone || method.is_sparse();
    std::vector<std::span<float>> buffers;
    if (state_.average && (!is_packed || method.schedule == Schedule::adaptive))
        buffers.emplace_back(state_.average, state_.average_size);
    if (state_.momentum) buffers.emplace_back(state_.momentum, state_.size);
    state_.touch_in_background(std::move(buffers));
}

/// Makes an outer state of zeros. If frozen parameters leave too few tensors for the fragments, the tensors are cut.
Status Model::allocate(const std::vector<Parameter> &parameters, std::size_t catalogue, Layout &layout, OuterState &state) const {
    const std::uint32_t fragments = fragments_for(config_, parameters);
    const bool cuts = parameters.size() < fragments && fragments <= catalogue;
    PCCL_TRY(make_layout(parameters, cuts ? pcclFragmentsEven : config_.fragment_pattern, fragments, layout));
    for (const Parameter &parameter : parameters)
        PCCL_TRY(check_place(parameter));
    const Buffers buffers = buffers_of(config_);
    const bool allocates = place_.host() && state_file_.empty() && !config_.state_buffer;
    if (const auto available = allocates ? available_memory() : std::nullopt)
        PCCL_TRY(check_fit(config_, layout, are_on_host(parameters), *available));
    PCCL_TRY(state.open(config_, state_file_, layout, buffers, place_));
    state.keeps_survey =
        place_.host() && buffers.average && !config_.sharded && state.size * sizeof(float) >= collectives_.large_state_bytes();
    if (!place_.host()) arithmetic_->zero(state.parameters, OuterState::bytes(layout, buffers) / sizeof(float));
    return {};
}

void Model::index_parameters() {
    parameter_names_.clear();
    for (std::size_t i = 0; i < parameters_.size(); ++i)
        parameter_names_[parameters_[i].name] = i;
    segments_.clear();
    for (const Fragment &fragment : layout_.fragments)
        segments_.insert(segments_.end(), fragment.segments.begin(), fragment.segments.end());
    std::ranges::stable_sort(segments_, {}, &Segment::parameter);
}

/// A device that holds the outer state computes with the parameters at their addresses.
Status Model::check_place(const Parameter &parameter) const {
    if (place_.host() || parameter.place == place_) return {};
    return invalid(
        "'" + parameter.name + "' is not on device " + std::to_string(place_.device) +
        ", which holds the outer state. Move all parameters to one device, or set `outer_state_device` to pcclDeviceCpu");
}

void Model::take_parameters() {
    state_.begin_change();
    for (const Fragment &fragment : layout_.fragments)
        arithmetic_->load(fragment, state_.parameters);
}

void Model::publish(const Fragment &fragment, const float *from) {
    if (participation_.is_absent()) return;
    note_written(fragment);
    arithmetic_->store(fragment, from ? from : state_.parameters);
}

void Model::publish_all() {
    for (const Fragment &fragment : layout_.fragments)
        publish(fragment);
}

std::vector<Segment> Model::take_written() {
    std::vector<Segment> out;
    for (const Fragment &fragment : layout_.fragments) {
        if (written_.contains(fragment.first)) out.insert(out.end(), fragment.segments.begin(), fragment.segments.end());
    }
    written_.clear();
    return out;
}

Status Model::move_by_ranges(const std::vector<std::string> &names, const RangeMover *mover) {
    if (config_.method != pcclMethodAutoDiLoCo || !place_.host())
        return invalid("only AutoDiLoCo with its state on the host moves ranges");
    for (Parameter &parameter : parameters_)
        parameter.mover = nullptr;
    for (const std::string &name : names) {
        Parameter *const found = find(name);
        if (!found) return invalid("no parameter has the name '" + name + "'");
        found->mover = mover;
    }
    return {};
}

Parameter *Model::find(const std::string &name) {
    const auto found = parameter_names_.find(name);
    return found != parameter_names_.end() ? &parameters_[found->second] : nullptr;
}

Status Model::grow(std::vector<Parameter> parameters, std::span<const std::size_t> former, std::size_t catalogue,
                   OuterState &before, Growth &growth) {
    Layout layout;
    PCCL_TRY(allocate(parameters, catalogue, layout, before));
    growth = Growth::between(segments_, layout, former);
    state_.readers.await();
    std::swap(before, state_);
    parameters_ = std::move(parameters);
    layout_.fragments.resize(layout.fragments.size());  // only a model of fewer than four elements has another number
    std::ranges::move(layout.fragments, layout_.fragments.begin());  // callers hold references to the fragments
    layout_.size = layout.size;
    index_parameters();
    state_.counters = before.counters;
    carry_over(growth, before.parameters, state_.parameters);
    for (const Segment &segment : growth.added)
        arithmetic_->load({segment.flat, segment.count, {segment}}, state_.parameters);
    return {};
}

void Model::carry_over(const Growth &growth, const float *from, float *to) {
    for (const Growth::Move &move : growth.moves) {
        if (from) arithmetic_->copy(from + move.from, to + move.to, move.count);
    }
}

std::string Model::words_of(const Fragment &fragment, std::size_t element) const {
    if (element >= fragment.count) return "the weight";
    const Place place = place_in(fragment, element);
    return "'" + parameters_[place.parameter].name + "' (element " + std::to_string(place.element) + ")";
}

std::string Model::not_finite_in_state() const {
    for (const Fragment &fragment : layout_.fragments) {
        for (const float *buffer : {state_.parameters, state_.momentum}) {
            const std::size_t first =
                buffer ? arithmetic_->first_not_finite(buffer + fragment.first, fragment.count) : fragment.count;
            if (first != fragment.count)
                return (buffer == state_.momentum ? "the outer momentum of " : "") + words_of(fragment, first);
        }
    }
    return "";
}

}  // namespace pccl::train
