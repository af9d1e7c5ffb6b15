#include "device/simulated/queue.h"

#include <algorithm>
#include <array>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstring>

#include "device/arithmetic/kernels.h"
#include "device/simulated/memory.h"

namespace pccl::device::simulated {

namespace {

std::string describe(const void *address, std::size_t bytes) {
    char text[64];
    std::snprintf(text, sizeof text, "%zu bytes at %p", bytes, address);
    return text;
}

/// Runs the teams of a kernel one after the other.
struct RunHere {
    template <class Work> void operator()(const Work &work, std::size_t teams) const {
        for (std::size_t team = 0; team < teams; ++team)
            work(team);
    }
};
constexpr RunHere kRunHere;

bool overlap(const void *a, std::size_t a_bytes, const void *b, std::size_t b_bytes) {
    const auto first = reinterpret_cast<std::uintptr_t>(a), second = reinterpret_cast<std::uintptr_t>(b);
    return first < second + b_bytes && second < first + a_bytes;
}

/// Does work on these ranges, and kills this process if the work changes the bytes that a test has chosen (pccl_sim_kill_at).
template <class Ranges, class Work> void watch(const Ranges &ranges, const Work &work) {
    const auto chosen = [&] {
        std::uint64_t sum = 0;
        for (const auto &range : ranges)
            sum += memory().fatal_value(range.address, range.bytes);
        return sum;
    };
    const std::uint64_t before = chosen();
    work();
    if (chosen() != before) ::raise(SIGKILL);
}

std::size_t wide(op::Type type, op::Op op) { return op::size_of(op::accumulator(type, op)); }
std::size_t compute(op::Type operand) { return op::size_of(kernel::compute_type(operand)); }

}  // namespace

Status SimulatedQueue::failure() const {
    const std::lock_guard lock(mutex_);
    return failure_ ? Status(*failure_) : Status();
}

void SimulatedQueue::fail(Error error) {
    const std::lock_guard lock(mutex_);
    if (!failure_) failure_ = std::move(error);
}

void SimulatedQueue::add(double bytes_s, std::function<Status()> work) {
    stream_->add([this, bytes_s, work = std::move(work)] {
        if (!failure()) return;
        stream_->spend(kLaunchS + bytes_s);
        if (memory().failure(pccl_sim_work).now())
            return fail({pcclInternalError, "simulated device " + std::to_string(device_) + ": a test made this work fail"});
        if (const Status done = work(); !done) fail(done.error());
    });
}

void SimulatedQueue::launch(std::initializer_list<Range> ranges, std::function<void(Addresses)> kernel) {
    std::array<Range, kMostRanges> kept{};
    std::copy(ranges.begin(), ranges.end(), kept.begin());
    std::size_t moved = kept.front().bytes;
    for (const Range &range : kept)
        moved += range.bytes;
    add(static_cast<double>(moved) / kMemoryBytesPerS, [this, kept, kernel = std::move(kernel)]() -> Status {
        std::array<std::byte *, kMostRanges> at{};
        for (std::size_t i = 0; i < kMostRanges; ++i) {
            const auto [address, bytes] = kept[i];
            if (bytes == 0) continue;
            at[i] = memory().access(device_, address, bytes);
            if (at[i] == nullptr) {
                return Error{pcclInternalError, "simulated device " + std::to_string(device_) + ": a kernel accessed " +
                                                    describe(address, bytes) + ", which this device cannot reach"};
            }
        }
        std::this_thread::sleep_for(std::chrono::microseconds(memory().kernel_delay_us));
        memory().count_launch();
        watch(kept, [&] { kernel(at.data()); });
        return {};
    });
}

void SimulatedQueue::wait_for(void *stream) {
    const auto other = stream_of(stream);
    if (other == nullptr) return fail({pcclInvalidArgument, "the stream does not exist. Pass a stream of this process"});
    stream_->follow(other);
}

/// The queue's work waits too. The emulator of tests/device shows work that has come too early.
void SimulatedQueue::follow(void *stream) { wait_for(stream); }

void SimulatedQueue::release_to(void *stream) {
    const auto other = stream_of(stream);
    if (other == nullptr) return fail({pcclInvalidArgument, "the stream does not exist. Pass a stream of this process"});
    other->follow(stream_);
}

void SimulatedQueue::run_on_host(std::function<void()> work) {
    stream_->add([this, work = std::move(work)] {
        const auto start = std::chrono::steady_clock::now();
        work();
        stream_->spend(kLaunchS + std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count());
    });
}

void SimulatedQueue::call(std::function<void()> then) {
    stream_->add([this, then = std::move(then)] {
        stream_->spend(kLaunchS);
        then();
    });
}

void SimulatedQueue::copy(void *to, const void *from, std::size_t bytes) {
    if (bytes == 0) return;
    DeviceMemory &all = memory();
    const bool to_host = all.device_of(to) == Place::kHost, from_host = all.device_of(from) == Place::kHost;
    const double bytes_per_s = to_host || from_host ? kBusBytesPerS : kMemoryBytesPerS / 2.0;
    add(static_cast<double>(bytes) / bytes_per_s, [=, this, &all]() -> Status {
        auto *target = static_cast<std::byte *>(to);
        const auto *source = static_cast<const std::byte *>(from);
        if (!to_host) target = all.access(device_, to, bytes);
        if (!from_host) source = all.access(device_, from, bytes);
        if (target == nullptr || source == nullptr) {
            return Error{pcclInternalError, "simulated device " + std::to_string(device_) + ": a copy of " +
                                                describe(from, bytes) + " to " + describe(to, bytes) +
                                                " leaves its allocation or this device"};
        }
        watch(std::array{Range{to, bytes}}, [&] { std::memmove(target, source, bytes); });
        if (to_host != from_host) all.count_copy(to_host, bytes);
        return {};
    });
    const bool pageable = (to_host && !all.is_pinned(to, bytes)) || (from_host && !all.is_pinned(from, bytes));
    if (pageable) stream_->wait(stream_->end());
}

void SimulatedQueue::combine(const kernel::Combine &how, void *out, const void *a, const void *b, std::size_t count) {
    const std::size_t sum = wide(how.type, how.op), input = op::size_of(how.type);
    launch({{out, count * sum}, {a, count * (how.a_is_input ? input : sum)}, {b, count * (how.b_is_input ? input : sum)}},
           [=](Addresses at) { device::combine(kRunHere, how, at[0], at[1], at[2], count); });
}

/// The elements of `out` and `in` have different sizes. Teams run side by side on a real device, so the two must not overlap.
void SimulatedQueue::convert(void *out, std::size_t out_bytes, const void *in, std::size_t in_bytes,
                             std::function<void(Addresses)> kernel) {
    if (out_bytes != in_bytes && overlap(out, out_bytes, in, in_bytes)) {
        return fail({pcclInternalError, "simulated device " + std::to_string(device_) + ": a conversion to " +
                                            describe(out, out_bytes) + " overwrites its input, " + describe(in, in_bytes)});
    }
    launch({{out, out_bytes}, {in, in_bytes}}, std::move(kernel));
}

void SimulatedQueue::finish(op::Type type, op::Op op, void *out, const void *in, std::size_t count, std::uint32_t divisor) {
    const std::size_t bytes = count * op::size_of(type);
    convert(out, bytes, in, count * wide(type, op), [=](Addresses at) {
        if (!device::finish(kRunHere, type, op, at[0], at[1], count, divisor) && count != 0) std::memmove(at[0], at[1], bytes);
    });
}

void SimulatedQueue::widen(op::Type type, op::Op op, void *out, const void *in, std::size_t count) {
    const std::size_t bytes = count * op::size_of(type);
    convert(out, count * wide(type, op), in, bytes, [=](Addresses at) {
        if (!device::widen(kRunHere, type, op, at[0], at[1], count) && count != 0) std::memmove(at[0], at[1], bytes);
    });
}

void SimulatedQueue::unpack(const QuantizedCall &call, op::Type to) {
    launch({{call.packed, kernel::packed_bytes(call.how, call.operand, call.count)},
            {call.out, call.count * op::size_of(to)},
            {call.own, call.own != nullptr ? call.count * op::size_of(call.operand) : 0}},
           [=](Addresses at) {
               QuantizedCall here = call;
               here.packed = at[0];
               here.out = at[1];
               here.own = at[2];
               device::unpack(kRunHere, here, to);
           });
}

void SimulatedQueue::repack(const QuantizedCall &call, bool received) {
    const std::size_t operands = call.count * op::size_of(call.operand), computed = call.count * compute(call.operand);
    const std::size_t errors = call.feedback ? computed : 0;
    launch({{call.packed, kernel::packed_bytes(call.how, call.operand, call.count)},
            {call.own, operands},
            {call.out, call.out != nullptr ? operands : 0},
            {call.sum, call.sum != nullptr ? computed : 0},
            {call.feedback.residual, errors},
            {call.feedback.lost, errors}},
           [=](Addresses at) {
               device::repack(kRunHere,
                              {call.how,
                               call.operand,
                               call.op,
                               at[0],
                               at[1],
                               at[2],
                               at[3],
                               call.count,
                               call.divisor,
                               {at[4], at[5], call.feedback.decay}},
                              received);
           });
}

void SimulatedQueue::chunk_checksums(std::uint64_t *checksums, const void *data, std::size_t bytes) {
    const std::size_t chunks = (bytes + kHashChunkBytes - 1) / kHashChunkBytes;
    launch({{checksums, chunks * sizeof *checksums}, {data, bytes}},
           [=](Addresses at) { device::chunk_checksums(kRunHere, reinterpret_cast<std::uint64_t *>(at[0]), at[1], bytes); });
}

void SimulatedQueue::first_not_finite(std::uint64_t *index, op::Type type, const void *data, std::size_t count) {
    launch({{index, sizeof *index}, {data, count * op::size_of(type)}}, [=](Addresses at) {
        unsigned long long found = count;
        device::first_not_finite(kRunHere, &found, type, at[1], count);
        std::memcpy(at[0], &found, sizeof found);
    });
}

void SimulatedQueue::select_largest(const Entries &out, const float *data, std::size_t count, std::size_t keep) {
    launch({{out.positions, out.count * 8}, {out.values, out.count * 4}, {data, count * 4}}, [=](Addresses at) {
        const Entries here{reinterpret_cast<std::uint64_t *>(at[0]), reinterpret_cast<float *>(at[1]), out.count};
        device::select_largest(kRunHere, here, at[2], count, keep);
    });
}

void SimulatedQueue::scatter(float *data, std::size_t count, const Entries &entries, bool clear) {
    launch({{entries.positions, entries.count * 8}, {entries.values, entries.count * 4}, {data, count * 4}}, [=](Addresses at) {
        const Entries here{reinterpret_cast<std::uint64_t *>(at[0]), reinterpret_cast<float *>(at[1]), entries.count};
        device::scatter(kRunHere, reinterpret_cast<float *>(at[2]), count, here, clear);
    });
}

void SimulatedQueue::outer(const OuterCall &call) {
    const auto range = [&](const void *address, std::size_t size) { return Range{address, address ? call.count * size : 0}; };
    launch({range(call.parameters, op::size_of(call.type)), range(call.state, 4), range(call.momentum, 4), range(call.start, 4),
            call.summed != 0 ? Range{call.gradient, call.summed * 4} : range(call.gradient, 4),
            range(call.correction, op::size_of(call.type))},
           [call](Addresses at) {
               OuterCall here = call;
               here.parameters = at[0];
               here.state = reinterpret_cast<float *>(at[1]);
               here.momentum = reinterpret_cast<float *>(at[2]);
               here.start = reinterpret_cast<const float *>(at[3]);
               here.gradient = reinterpret_cast<const float *>(at[4]);
               here.correction = at[5];
               device::outer(kRunHere, here);
           });
}

Result<bool> SimulatedQueue::passed(Mark mark) {
    PCCL_TRY(failure());
    return stream_->passed(mark);
}

Status SimulatedQueue::drain() {
    stream_->wait(stream_->end());
    return failure();
}

}  // namespace pccl::device::simulated
