// See train/state/parameter_access.h.
#include "train/state/parameter_access.h"

#include <algorithm>
#include <string>
#include <utility>

#include "device/copy.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kAlignment = 64;

}  // namespace

Status await_host_parameters(const std::vector<Parameter> &parameters, void *stream) {
    if (!stream) return {};
    for (const Parameter &p : parameters) {
        if (p.place.host()) PCCL_TRY(device::wait_for(p.data, stream));
    }
    return {};
}

void ParameterAccess::visit(const Fragment &fragment, Access how, const std::function<bool(const Range &)> &visitor) {
    for (const Segment &segment : fragment.segments) {
        const Parameter &p = parameters_[segment.parameter];
        if (status_ && stream_ && p.place.host()) status_ = device::wait_for(p.data, stream_);
    }
    const auto on_device = [&](const Segment &segment) { return !parameters_[segment.parameter].place.host(); };
    if (std::ranges::any_of(fragment.segments, on_device)) return visit_staged(fragment, how, visitor);
    for (const Segment &segment : fragment.segments) {
        const Parameter &p = parameters_[segment.parameter];
        if (!visitor({p, segment.flat, segment.count, p.at(segment.first)})) return;
    }
}

/// Makes the slots. One queue serves all devices, because copies may be between any two places.
bool ParameterAccess::open(int device) {
    for (Slot &slot : slots_) {
        if (!status_) return false;
        if (slot.queue) continue;
        auto queue = device::make_queue({device});
        if (!queue) {
            status_ = queue.error();
            return false;
        }
        auto memory = device::driver()->allocate_pinned(kSlotBytes);
        if (!memory) {
            status_ = memory.error();
            return false;
        }
        slot.queue = std::move(*queue);
        slot.memory = std::move(*memory);
    }
    return static_cast<bool>(status_);
}

bool ParameterAccess::drain(Slot &slot) {
    if (Status done = slot.queue->drain(); !done && status_) status_ = std::move(done);
    return static_cast<bool>(status_);
}

/// Divides a fragment into parts that fit into a slot. Small tensors share one, because each copy that is waited for has a
/// latency.
std::vector<ParameterAccess::Batch> ParameterAccess::batches_of(const Fragment &fragment) const {
    std::vector<Batch> batches(1);
    std::size_t used = 0;
    for (const Segment &segment : fragment.segments) {
        const Parameter &p = parameters_[segment.parameter];
        const std::size_t size = parameter_bytes(p.type);
        for (std::size_t done = 0; done < segment.count;) {
            if (used + size > kSlotBytes) {
                batches.emplace_back();
                used = 0;
            }
            const std::size_t count = std::min(segment.count - done, (kSlotBytes - used) / size);
            batches.back().push_back({&p, segment.first + done, segment.flat + done, count, used, count * size});
            used = (used + count * size + kAlignment - 1) / kAlignment * kAlignment;
            done += count;
        }
    }
    return batches;
}

void ParameterAccess::visit_staged(const Fragment &fragment, Access how, const std::function<bool(const Range &)> &visitor) {
    const auto first = std::ranges::find_if(fragment.segments,
                                            [&](const Segment &segment) { return !parameters_[segment.parameter].place.host(); });
    if (!open(parameters_[first->parameter].place.device)) return;
    const std::vector<Batch> batches = batches_of(fragment);
    for (Slot &slot : slots_)
        if (stream_) slot.queue->wait_for(stream_);
    const auto fetch = [&](std::size_t i) {
        if (how == Access::write || i == batches.size()) return;
        Slot &slot = slots_[i % slots_.size()];
        for (const Run &run : batches[i])
            slot.queue->copy(slot.memory.get() + run.offset, run.parameter->at(run.first), run.bytes);
    };
    fetch(0);
    bool more = true;
    for (std::size_t i = 0; i < batches.size() && more; ++i) {
        fetch(i + 1);  // behind the last copy from that slot to the device
        Slot &slot = slots_[i % slots_.size()];
        if (!drain(slot)) break;
        for (const Run &run : batches[i]) {
            std::byte *const elements = slot.memory.get() + run.offset;
            more = more && visitor({*run.parameter, run.flat, run.count, elements});
            if (more && how != Access::read) slot.queue->copy(run.parameter->at(run.first), elements, run.bytes);
        }
    }
    for (Slot &slot : slots_)
        drain(slot);  // the program may free a parameter after this call
}

}  // namespace pccl::train
