// See trial.h.
#include "device/check/trial.h"

#include <algorithm>
#include <cstring>
#include <thread>
#include <utility>

#include "base/assert.h"
#include "device/check/await.h"
#include "device/check/host_kernels.h"

namespace pccl::device {

Trial::Trial(std::unique_ptr<Queue> queue, Arena arena, Duration limit)
    : used_(std::make_unique<Used>(Used{std::move(arena), std::move(queue), nullptr})), limit_(limit) {}

std::size_t Trial::input(const Bytes &contents, std::size_t alignment) {
    constexpr std::size_t kGap = 16, kLine = 64;
    const std::size_t place = on_host_.size() + random_() % 17 / alignment * alignment;
    on_host_.resize((place + contents.size() + kGap + kLine - 1) / kLine * kLine, kFill);
    std::ranges::copy(contents, on_host_.begin() + static_cast<std::ptrdiff_t>(place));
    return place;
}

void Trial::add(std::string name, Case calls) {
    added_.push_back({std::move(name), std::move(calls), on_host_.size()});
    if (failure_ || on_host_.size() > used_->arena.bytes / 2) static_cast<void>(finish());
}

Status Trial::finish() {
    if (!failure_ && !added_.empty()) run();
    added_.clear();
    on_host_.clear();
    return failure_ ? Error{pcclInternalError, failure_->name + " " + failure_->what} : Status{};
}

/// Returns whether the queue's work has ended without an error.
bool Trial::await(Queue &queue, const std::string &name, bool is_of_kernel) {
    const Mark end = queue.mark();
    const Result<bool> passed = device::await(limit_, [&] { return queue.passed(end); });
    if (!passed) {
        failure_ = {name, "has failed (" + passed.error().what + ")", is_of_kernel};
    } else if (!*passed) {
        static_cast<void>(used_.release());  // NOLINT(*-unused-return-value): see Used
        failure_ = {name, "has not ended within " + to_string(limit_), is_of_kernel};
    }
    return !failure_;
}

void Trial::run() {
    Queue &queue = *used_->queue;
    std::byte *const device = used_->arena.device.get(), *const pinned = used_->arena.pinned.get();
    const std::size_t bytes = on_host_.size();
    PCCL_ASSERT(bytes <= used_->arena.bytes);
    std::memcpy(pinned, on_host_.data(), bytes);
    queue.copy(device, pinned, bytes);
    if (!await(queue, "a copy to the device")) return;
    // A GPU reports a failed launch at some later call, so each case ends before the next one begins.
    for (const Added &added : added_) {
        added.calls(queue, device);
        added.calls(host_kernels(), on_host_.data());
        if (!await(queue, added.name, true)) return;
    }
    queue.copy(pinned, device, bytes);
    if (!await(queue, "a copy from the device")) return;
    const auto differs = static_cast<std::size_t>(std::mismatch(pinned, pinned + bytes, on_host_.begin()).first - pinned);
    if (differs == bytes) return;
    failure_ = {std::ranges::upper_bound(added_, differs, {}, &Added::end)->name, "differs from the host's result", true, true};
}

/// The late queue writes a new value after a pause, and the other queue must read that value.
void Trial::check_streams(std::unique_ptr<Queue> other) {
    if (!finish()) return;
    used_->other = std::move(other);
    Queue &late = *used_->queue, &reader = *used_->other;
    std::byte *const device = used_->arena.device.get(), *const written = used_->arena.pinned.get(), *const read = written + 64;
    for (const std::byte value : {std::byte{1}, std::byte{2}}) {
        const bool waits = value == std::byte{1};
        const std::string name = waits ? "the wait for a program's stream" : "the wait of a program's stream for a result";
        *written = *read = kFill;
        late.copy(device, written, 1);
        late.run_on_host([written, value] {
            std::this_thread::sleep_for(std::chrono::milliseconds(50));
            *written = value;
        });
        late.copy(device, written, 1);
        waits ? reader.wait_for(late.stream()) : late.release_to(reader.stream());
        reader.copy(read, device, 1);
        if (!await(reader, name) || !await(late, name)) return;
        if (*read == value) continue;
        failure_ = {name, "has ended too early", false, true};
        return;
    }
}

}  // namespace pccl::device
