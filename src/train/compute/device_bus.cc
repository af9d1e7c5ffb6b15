// See train/compute/device_bus.h. In a slot, each tensor begins where its float32 would, whatever its type is.
#include "train/compute/device_bus.h"

#include <algorithm>
#include <chrono>
#include <limits>
#include <new>
#include <thread>

#include "device/copy.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

/// Copies to a device that may wait in the queue while the host makes further pieces.
constexpr std::size_t kStoresInFlight = 4;
/// The outer step has up to eight threads, and each fills a slot while its last one crosses the bus.
constexpr std::size_t kFewestPinned = 16, kMostPinned = 32;
constexpr std::size_t kSlotBytes = DeviceBus::kPiece * sizeof(float);
constexpr std::chrono::microseconds kBetweenLooks{20};

}  // namespace

Status DeviceBus::begin(std::size_t members) {
    if (const std::lock_guard lock(mutex_); status_ && !copies_) {
        auto made = device::CopyQueue::make(std::ranges::find(parameters_, false, [](auto &p) { return p.place.host(); })->place);
        if (!made) return made.error();
        for (const Parameter &parameter : parameters_)
            PCCL_TRY((*made)->open(parameter.place));
        copies_ = std::move(*made);
    }
    // Pinning can take long, so it happens here and not on the I/O thread. An average reads ahead in each member's block.
    const std::size_t wanted = std::clamp(kStoresInFlight + members, kFewestPinned, kMostPinned);
    for (const std::lock_guard lock(mutex_); status_ && pinned_ < wanted; ++pinned_) {
        auto memory = device::driver()->allocate_pinned(kSlotBytes);
        if (!memory) break;
        free_.push_front({std::move(*memory)});
    }
    if (const std::lock_guard lock(mutex_); status_ && stream_ != nullptr) copies_->queue().wait_for(stream_);
    return drain();
}

/// No slot: a device has failed. If all pinned slots are in use, the slot is ordinary memory, and its copy overlaps nothing.
DeviceBus::Copy DeviceBus::take_slot() {
    std::unique_lock lock(mutex_);
    if (!status_) return {};
    if (free_.empty()) {
        auto *const memory = new (std::nothrow) std::byte[kSlotBytes];
        if (memory == nullptr) status_ = Error{pcclInternalError, "no host memory for a piece of the parameters (512 KiB)"};
        return {device::Memory(memory, std::default_delete<std::byte[]>()), 0, false};
    }
    Copy oldest = std::move(free_.front());
    free_.pop_front();
    lock.unlock();
    return await(oldest.end) ? oldest : Copy{};
}

/// The caller holds the mutex.
void DeviceBus::note(Status outcome) {
    if (!outcome && status_) status_ = std::move(outcome);
}

/// The queue has passed the mark, or has failed, when this returns. A piece crosses the bus in less time than the shortest sleep.
bool DeviceBus::await(device::Mark mark) {
    constexpr int kLooksAwake = 32;
    for (int look = 0;; ++look < kLooksAwake ? std::this_thread::yield() : std::this_thread::sleep_for(kBetweenLooks)) {
        const std::lock_guard lock(mutex_);
        const auto passed = copies_->queue().passed(mark);
        if (!passed && status_) status_ = passed.error();
        if (!passed || *passed) return static_cast<bool>(status_);
    }
}

DeviceBus::Copy DeviceBus::fetch(const Fragment &fragment, std::size_t flat, std::size_t count) {
    Copy copy = take_slot();
    if (!copy.slot) return copy;
    const std::lock_guard lock(mutex_);
    for_each_segment(fragment, flat, count, [&](const Segment &part) {
        const Parameter &p = parameters_[part.parameter];
        std::byte *const staged = copy.slot.get() + (part.flat - flat) * sizeof(float);
        if (!p.place.host()) note(copies_->copy(staged, p.at(part.first), part.count * parameter_bytes(p.type), p.place));
    });
    copy.end = copies_->queue().mark();
    return copy;
}

void DeviceBus::subtract(Copy copy, const Fragment &fragment, std::size_t flat, std::size_t count, const float *start,
                         float *out) {
    if (!copy.slot || !await(copy.end)) {
        std::fill_n(out, count, std::numeric_limits<float>::quiet_NaN());
        return;
    }
    for_each_segment(fragment, flat, count, [&](const Segment &part) {
        const Parameter &p = parameters_[part.parameter];
        const std::size_t at = part.flat - flat;
        const void *const end = p.place.host() ? p.at(part.first) : copy.slot.get() + at * sizeof(float);
        difference(p.type, start + at, end, out + at, part.count);
    });
    const std::lock_guard lock(mutex_);
    if (copy.is_pinned) free_.push_front(std::move(copy));
}

void DeviceBus::drop(Copy copy) {
    if (!copy.slot) return;
    if (!copy.is_pinned) return static_cast<void>(await(copy.end));
    const std::lock_guard lock(mutex_);
    free_.push_back(std::move(copy));
}

void DeviceBus::store(const Fragment &fragment, std::size_t flat, std::size_t count, const float *values) {
    Copy copy = take_slot();
    if (!copy.slot) return;
    const auto staged = [&](const Segment &part) { return copy.slot.get() + (part.flat - flat) * sizeof(float); };
    for_each_segment(fragment, flat, count, [&](const Segment &part) {
        const Parameter &p = parameters_[part.parameter];
        train::store(p.type, values + (part.flat - flat), p.place.host() ? p.at(part.first) : staged(part), part.count);
    });
    std::unique_lock lock(mutex_);
    for_each_segment(fragment, flat, count, [&](const Segment &part) {
        const Parameter &p = parameters_[part.parameter];
        if (!p.place.host()) note(copies_->copy(p.at(part.first), staged(part), part.count * parameter_bytes(p.type), p.place));
    });
    copy.end = copies_->queue().mark();
    lock.unlock();
    drop(std::move(copy));
}

Status DeviceBus::drain() {
    const std::lock_guard lock(mutex_);
    if (copies_) note(copies_->queue().drain());
    return status_;
}

}  // namespace pccl::train
