// See train/state/parameter_access.h.
#include "train/state/parameter_access.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/resources.h"
#include "device/copy.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kAlignment = 64;

std::vector<Range> ranges_in(std::byte *slot, const std::vector<SlotRun> &batch) {
    std::vector<Range> ranges;
    ranges.reserve(batch.size());
    for (const SlotRun &run : batch)
        ranges.push_back({*run.parameter, run.flat, run.count, slot + run.offset});
    return ranges;
}

}  // namespace

Status await_host_parameters(const std::vector<Parameter> &parameters, void *stream) {
    if (!stream) return {};
    for (const Parameter &p : parameters) {
        if (p.place.host()) PCCL_TRY(device::wait_for(p.data, stream));
    }
    return {};
}

void ParameterAccess::visit(const Fragment &fragment, Access how, const std::function<bool(const Range &)> &visitor) {
    visit_batches(fragment, how, [&](const std::vector<Range> &ranges) { return std::ranges::all_of(ranges, visitor); });
}

void ParameterAccess::visit_batches(const Fragment &fragment, Access how, const BatchVisitor &visitor) {
    const auto mover_of = [&](const Segment &segment) { return parameters_[segment.parameter].mover; };
    for (std::span<const Segment> rest = fragment.segments; !rest.empty();) {
        const RangeMover *const mover = mover_of(rest.front());
        const std::span some(rest.begin(),
                             std::ranges::find_if(rest, [&](const Segment &one) { return mover_of(one) != mover; }));
        if (!(mover ? visit_moved(some, how, visitor) : visit_direct(some, how, visitor))) return;
        rest = rest.subspan(some.size());
    }
}

bool ParameterAccess::visit_direct(std::span<const Segment> segments, Access how, const BatchVisitor &visitor) {
    std::vector<Range> ranges;
    for (const Segment &segment : segments) {
        const Parameter &p = parameters_[segment.parameter];
        if (status_ && stream_ && p.place.host()) status_ = device::wait_for(p.data, stream_);
        if (p.place.host()) ranges.push_back({p, segment.flat, segment.count, p.at(segment.first)});
    }
    return ranges.size() == segments.size() ? visitor(ranges) : visit_staged(segments, how, visitor);
}

bool ParameterAccess::visit_moved(std::span<const Segment> segments, Access how, const BatchVisitor &visitor) {
    const RangeMover &mover = *parameters_[segments.front().parameter].mover;
    for (const Batch &batch : batches_of(segments, mover.slot.size())) {
        if (status_ && how != Access::write) status_ = mover.move(batch, false);
        if (!status_ || !visitor(ranges_in(mover.slot.data(), batch))) return false;
        if (how != Access::read) status_ = mover.move(batch, true);
    }
    return static_cast<bool>(status_);
}

bool ParameterAccess::open(device::Place place) {
    for (Slot &slot : slots_) {
        if (!status_) return false;
        if (slot.copies) continue;
        auto queue = device::CopyQueue::make(place);
        if (!queue) {
            status_ = queue.error();
            return false;
        }
        auto memory = device::driver()->allocate_pinned(kSlotBytes);
        if (!memory) {
            status_ = memory.error();
            return false;
        }
        slot.copies = std::move(*queue);
        slot.memory = std::move(*memory);
    }
    return static_cast<bool>(status_);
}

void ParameterAccess::copy(Slot &slot, const Run &run, bool to_parameter) {
    void *const there = run.parameter->at(run.first);
    void *const here = slot.memory.get() + run.offset;
    Status queued = slot.copies->copy(to_parameter ? there : here, to_parameter ? here : there, run.bytes, run.parameter->place);
    if (!queued && status_) status_ = std::move(queued);
}

bool ParameterAccess::drain(Slot &slot) {
    if (Status done = slot.copies->queue().drain(); !done && status_) status_ = std::move(done);
    return static_cast<bool>(status_);
}

/// Divides a fragment into parts that fit into a slot. Small tensors share one, because each copy that is waited for has a
/// latency.
std::vector<ParameterAccess::Batch> ParameterAccess::batches_of(std::span<const Segment> segments, std::size_t slot_bytes) const {
    std::vector<Batch> batches(1);
    std::size_t used = 0;
    for (const Segment &segment : segments) {
        const Parameter &p = parameters_[segment.parameter];
        const std::size_t size = parameter_bytes(p.type);
        for (std::size_t done = 0; done < segment.count;) {
            if (used + size > slot_bytes) {
                batches.emplace_back();
                used = 0;
            }
            const std::size_t count = std::min(segment.count - done, (slot_bytes - used) / size);
            batches.back().push_back({&p, segment.first + done, segment.flat + done, count, used, count * size});
            used = (used + count * size + kAlignment - 1) / kAlignment * kAlignment;
            done += count;
        }
    }
    return batches;
}

bool ParameterAccess::visit_staged(std::span<const Segment> segments, Access how, const BatchVisitor &visitor) {
    const auto first =
        std::ranges::find_if(segments, [&](const Segment &segment) { return !parameters_[segment.parameter].place.host(); });
    if (!open(parameters_[first->parameter].place)) return false;
    const std::vector<Batch> batches = batches_of(segments, kSlotBytes);
    for (Slot &slot : slots_)
        if (stream_) slot.copies->queue().wait_for(stream_);
    const auto fetch = [&](std::size_t i) {
        if (how == Access::write || i == batches.size()) return;
        Slot &slot = slots_[i % slots_.size()];
        for (const Run &run : batches[i])
            copy(slot, run, false);
    };
    fetch(0);
    bool more = true;
    for (std::size_t i = 0; i < batches.size() && more; ++i) {
        fetch(i + 1);  // behind the last copy from that slot to the device
        Slot &slot = slots_[i % slots_.size()];
        if (!drain(slot)) break;
        more = visitor(ranges_in(slot.memory.get(), batches[i]));
        for (const Run &run : batches[i]) {
            if (more && how != Access::read) copy(slot, run, true);
        }
    }
    for (Slot &slot : slots_)
        drain(slot);  // the program may free a parameter after this call
    return more && status_;
}

std::size_t ParameterAccess::visit_in_parallel(const Fragment &fragment, Access how,
                                               const std::function<std::size_t(const Range &)> &body) {
    constexpr std::size_t kTask = std::size_t{1} << 16U, kPerThread = 4 * kTask;  // elements
    std::size_t found = SIZE_MAX;
    visit_batches(fragment, how, [&](const std::vector<Range> &ranges) {
        std::vector<Range> tasks;
        std::size_t elements = 0;
        for (const Range &range : ranges) {
            const std::size_t size = parameter_bytes(range.parameter.type);
            for (std::size_t i = 0; i < range.count; i += kTask)
                tasks.push_back({range.parameter, range.flat + i, std::min(kTask, range.count - i),
                                 static_cast<std::byte *>(range.elements) + i * size});
            elements += range.count;
        }
        if (tasks.empty()) return true;
        std::vector<std::size_t> firsts(tasks.size());
        for_each_in_parallel(tasks.size(), tasks.size() / std::max<std::size_t>(1, elements / kPerThread), [&](std::size_t i) {
            const std::size_t first = body(tasks[i]);
            firsts[i] = first == tasks[i].count ? SIZE_MAX : tasks[i].flat + first;
        });
        found = std::ranges::min(firsts);
        return found == SIZE_MAX;
    });
    return found == SIZE_MAX ? fragment.count : found - fragment.first;
}

}  // namespace pccl::train
