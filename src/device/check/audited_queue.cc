// See audited_queue.h.
#include "device/check/audited_queue.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <cstring>
#include <map>
#include <optional>
#include <vector>

#include "base/float_mode.h"
#include "device/check/backlog.h"
#include "device/check/host_kernels.h"
#include "kernel/finite.h"
#include "kernel/hash.h"
#include "op/sparse.h"

namespace pccl::device {
namespace {

using op::Type;
using Way = Audits::Way;

/// The host holds this many elements of a buffer at once.
constexpr std::size_t kPiece = std::size_t{4} << 20;
static_assert(kPiece % kSquareRun == 0 && kPiece % op::kSparseChunk == 0 && kPiece % kernel::kHashChunkBytes == 0);
constexpr std::chrono::seconds kLimitOfLaunch{30};

/// An argument of a kernel. Its address can be null.
struct Part {
    enum class Use : std::uint8_t { read, written, changed };
    Use use;
    void *address;
    std::size_t bytes;
    /// Elements of this type are equal if neither is finite: processors differ in the bits of the NaN that outer() computes.
    Type loosely = Type::u8;
};
Part read(const void *address, std::size_t bytes) { return {Part::Use::read, const_cast<void *>(address), bytes}; }
Part written(void *address, std::size_t bytes) { return {Part::Use::written, address, bytes}; }
Part changed(void *address, std::size_t bytes, Type loosely = Type::u8) { return {Part::Use::changed, address, bytes, loosely}; }

bool are_equal(const std::byte *a, const std::byte *b, std::size_t bytes, Type loosely) {
    if (std::memcmp(a, b, bytes) == 0) return true;
    const auto is_finite = [&](const std::byte *element) { return kernel::first_not_finite(loosely, element, 1) == 1; };
    for (std::size_t i = 0, size = size_of(loosely); i < bytes; i += size) {
        if (std::memcmp(a + i, b + i, size) != 0 && (is_finite(a + i) || is_finite(b + i))) return false;
    }
    return true;
}

/// Values that select the code of a kernel, as one number.
template <class... Small> unsigned variant_of(Small... values) {
    unsigned variant = 0;
    ((variant = variant << 8U | static_cast<unsigned>(values)), ...);
    return variant;
}

template <class Use> void each_piece(std::size_t count, Use use) {
    for (std::size_t first = 0; first < count; first += kPiece)
        use(first, std::min(kPiece, count - first));
}

struct Launch {
    KernelUse use;
    std::size_t length = 0;
    Way way = Way::device;

    std::string name() const { return "the kernel " + std::string(use.kernel) + " (length " + std::to_string(length) + ")"; }
};

Launch launch_of(std::string_view kernel, unsigned variant, Type type, std::size_t length) {
    return {{kernel, variant, type, std::nullopt}, length};
}

class AuditedQueue final : public Queue {
public:
    AuditedQueue(std::unique_ptr<Queue> queue, Audits &audits, AuditsWait where)
        : queue_(std::move(queue)), audits_(audits), where_(where), backlog_(*queue_) {}
    ~AuditedQueue() override {
        backlog_.finish();
        if (is_stuck()) static_cast<void>(queue_.release());  // NOLINT(*-unused-return-value): its destructor would wait
    }

    void *stream() override {
        backlog_.finish();
        return queue_->stream();
    }
    void wait_for(void *stream) override {
        backlog_.finish();
        if (!is_stuck()) queue_->wait_for(stream);
    }
    void release_to(void *stream) override {
        backlog_.finish();
        if (!is_stuck()) queue_->release_to(stream);
    }
    void copy(void *to, const void *from, std::size_t bytes) override {
        backlog_.in_order([=, this] { is_stuck() ? void() : queue_->copy(to, from, bytes); });
    }
    Mark mark() override { return backlog_.mark(); }
    Result<bool> passed(Mark mark) override { return is_stuck() ? stuck_ : backlog_.passed(mark); }
    void call(std::function<void()> then) override {
        backlog_.in_order([this, then = std::move(then)]() mutable { is_stuck() ? then() : queue_->call(std::move(then)); });
    }
    void run_on_host(std::function<void()> work) override {
        backlog_.in_order(
            [this, work = std::move(work)]() mutable { is_stuck() ? void() : queue_->run_on_host(std::move(work)); });
    }
    Status drain() override {
        backlog_.finish();
        return is_stuck() ? stuck_ : queue_->drain();
    }

    void combine(const kernel::Combine &how, void *out, const void *a, const void *b, std::size_t count) override {
        const std::size_t narrow = count * size_of(how.type), wide = count * size_of(accumulator(how.type, how.op));
        run(launch_of("combine", variant_of(how.type, how.op, how.a_is_input, how.b_is_input), how.type, count),
            {written(out, wide), read(a, how.a_is_input ? narrow : wide), read(b, how.b_is_input ? narrow : wide)},
            [=](Kernels &k, void **at) { k.combine(how, at[0], at[1], at[2], count); });
    }
    void finish(Type type, op::Op op, void *out, const void *in, std::size_t count, std::uint32_t divisor) override {
        run(launch_of("finish", variant_of(type, op), type, count),
            {written(out, count * size_of(type)), read(in, count * size_of(accumulator(type, op)))},
            [=](Kernels &k, void **at) { k.finish(type, op, at[0], at[1], count, divisor); });
    }
    void widen(Type type, op::Op op, void *out, const void *in, std::size_t count) override {
        run(launch_of("widen", variant_of(type, op), type, count),
            {written(out, count * size_of(accumulator(type, op))), read(in, count * size_of(type))},
            [=](Kernels &k, void **at) { k.widen(type, op, at[0], at[1], count); });
    }

    void quantize_input(op::Quantization how, Type operand, void *out, const void *in, std::size_t count,
                        kernel::Feedback feedback) override {
        const Packed p{how, operand, count};
        run(p.launch("quantize_input"), {written(out, p.packed()), read(in, p.narrow()), p.residual(feedback), p.lost(feedback)},
            [=](Kernels &k, void **at) {
                k.quantize_input(how, operand, at[0], at[1], count, {at[2], at[3], feedback.decay});
            });
    }
    void dequantize(op::Quantization how, Type operand, void *out, const void *packed, std::size_t count) override {
        const Packed p{how, operand, count};
        run(p.launch("dequantize"), {written(out, p.wide()), read(packed, p.packed())},
            [=](Kernels &k, void **at) { k.dequantize(how, operand, at[0], at[1], count); });
    }
    void dequantize_output(op::Quantization how, Type operand, void *out, const void *packed, std::size_t count) override {
        const Packed p{how, operand, count};
        run(p.launch("dequantize_output"), {written(out, p.narrow()), read(packed, p.packed())},
            [=](Kernels &k, void **at) { k.dequantize_output(how, operand, at[0], at[1], count); });
    }
    void dequantize_combine(op::Quantization how, Type operand, op::Op op, void *out, const void *packed, const void *own,
                            std::size_t count) override {
        const Packed p{how, operand, count};
        run(p.launch("dequantize_combine"), {written(out, p.wide()), read(packed, p.packed()), read(own, p.narrow())},
            [=](Kernels &k, void **at) { k.dequantize_combine(how, operand, op, at[0], at[1], at[2], count); });
    }
    void requantize(op::Quantization how, Type operand, op::Op op, void *packed, const void *own, std::size_t count,
                    kernel::Feedback feedback) override {
        const Packed p{how, operand, count};
        run(p.launch("requantize"), {changed(packed, p.packed()), read(own, p.narrow()), p.residual(feedback), p.lost(feedback)},
            [=](Kernels &k, void **at) {
                k.requantize(how, operand, op, at[0], at[1], count, {at[2], at[3], feedback.decay});
            });
    }
    void requantize_final(op::Quantization how, Type operand, op::Op op, void *packed, const void *own, void *out,
                          std::size_t count, std::uint32_t divisor, kernel::Feedback feedback) override {
        const Packed p{how, operand, count};
        run(p.launch("requantize_final"),
            {changed(packed, p.packed()), read(own, p.narrow()), written(out, p.narrow()), p.residual(feedback),
             p.lost(feedback)},
            [=](Kernels &k, void **at) {
                k.requantize_final(how, operand, op, at[0], at[1], at[2], count, divisor, {at[3], at[4], feedback.decay});
            });
    }
    void finish_one_hop(op::Quantization how, Type operand, op::Op op, void *packed, void *sum, const void *own, void *out,
                        std::size_t count, std::uint32_t divisor, kernel::Feedback feedback) override {
        const Packed p{how, operand, count};
        run(p.launch("finish_one_hop"),
            {written(packed, p.packed()), read(sum, p.wide()), read(own, p.narrow()), written(out, p.narrow()),
             p.residual(feedback), p.lost(feedback)},
            [=](Kernels &k, void **at) {
                k.finish_one_hop(how, operand, op, at[0], at[1], at[2], at[3], count, divisor, {at[4], at[5], feedback.decay});
            });
    }

    void chunk_checksums(std::uint64_t *checksums, const void *data, std::size_t bytes) override;
    void first_not_finite(std::uint64_t *index, Type type, const void *data, std::size_t count) override;
    void select_largest(const Entries &out, const float *data, std::size_t count, std::size_t keep) override;
    void scatter(float *data, std::size_t count, const Entries &entries, bool clear) override;
    void outer(const OuterCall &call) override;

private:
    /// The sizes of the arguments of a kernel on quantized data.
    struct Packed {
        op::Quantization how;
        Type operand;
        std::size_t count;

        Launch launch(const char *kernel) const {
            return {{kernel, variant_of(how.algorithm, how.type, how.scale, operand), operand, how}, count};
        }
        std::size_t packed() const { return kernel::packed_bytes(how, operand, count); }
        std::size_t narrow() const { return count * size_of(operand); }
        std::size_t wide() const { return count * size_of(kernel::compute_type(operand)); }
        Part residual(const kernel::Feedback &feedback) const { return read(feedback.residual, wide()); }
        Part lost(const kernel::Feedback &feedback) const { return written(feedback ? feedback.lost : nullptr, wide()); }
    };

    bool is_stuck() const { return is_stuck_.load(std::memory_order_acquire); }

    /// Zeros if the queue has failed.
    template <class T> std::vector<T> fetch(const void *from, std::size_t count) {
        std::vector<T> values(count);
        copy(values.data(), from, count * sizeof(T));
        static_cast<void>(drain());
        return values;
    }

    void choose_way(Launch &launch) {
        if (launch.length > 0) launch.way = audits_.way_of(launch.use, launch.length);
    }

    /// Queues a launch that is not audited, or prepares the host's part of another one. True: the host must compute.
    template <class Call> bool needs_host(Launch &launch, const Call &on_device) {
        if (is_stuck()) return false;
        if (launch.way == Way::device) {
            on_device();
            return false;
        }
        if (!drain()) return false;
        if (launch.way == Way::both && !audits_.may_launch(launch.use)) launch.way = Way::host;
        return true;
    }

    /// The device's part of a launch that the host computes. False: it has failed.
    template <class Call> bool run_to_end(const Launch &launch, const Call &on_device) {
        if (launch.way == Way::host) return true;
        on_device();
        const Result<bool> ended = backlog_.await_device(kLimitOfLaunch);
        if (!ended) {
            audits_.note_fault(launch.name() + " has failed (" + ended.error().what + ")");
        } else if (!*ended) {
            stop(audits_.note_fault(launch.name() + " has not ended within " + to_string(kLimitOfLaunch)) +
                 ". Restart this process");
        }
        return ended && *ended;
    }

    /// The queue receives no further work, and each of its marks reports `reason`.
    void stop(const std::string &reason) {
        if (is_stuck()) return;
        stuck_ = {pcclInternalError, reason};
        is_stuck_.store(true, std::memory_order_release);
    }

    /// Gives an output the host's result.
    void settle(const Launch &launch, void *out, const void *result, std::size_t bytes, Type loosely = Type::u8) {
        if (launch.way == Way::both) {
            const auto found = fetch<std::byte>(out, bytes);
            if (bytes == 0 || !drain() || are_equal(found.data(), static_cast<const std::byte *>(result), bytes, loosely)) return;
            audits_.note_fault(launch.name() + " differs from the host's result");
        }
        copy(out, result, bytes);
        static_cast<void>(drain());
    }

    /// Runs a kernel whose arguments fit into the host's memory. `call` can run later, so it must own what it captures.
    template <std::size_t kParts, class Call> void run(Launch launch, const Part (&given)[kParts], const Call &call) {
        choose_way(launch);
        const bool is_deferred = launch.way == Way::device ? backlog_.is_ahead() : where_ == AuditsWait::in_background;
        if (!is_deferred) return run_now(launch, std::to_array(given), call);
        backlog_.add([this, launch, parts = std::to_array(given), call] {
            const FloatMode mode{KeepFlags{}};
            try {
                run_now(launch, parts, call);
            } catch (const std::bad_alloc &) {
                static_cast<void>(drain());
                stop("out of memory: the host has no room to recompute " + launch.name() + ". Free host memory, and call again");
            }
        });
    }

    /// Arguments with one address have one copy in the host's memory, too.
    template <std::size_t kParts, class Call>
    void run_now(Launch launch, const std::array<Part, kParts> &parts, const Call &call) {
        std::array<void *, kParts> there{}, here{};
        std::ranges::transform(parts, there.begin(), &Part::address);
        const auto on_device = [&] { call(*queue_, there.data()); };
        if (!needs_host(launch, on_device)) return;
        std::map<void *, std::vector<std::byte>> copies;  // by the address on the device
        for (const Part &part : parts) {
            if (!part.address) continue;
            std::vector<std::byte> &mirror = copies[part.address];
            mirror.resize(std::max(mirror.size(), part.bytes));
            if (part.use != Part::Use::written) copy(mirror.data(), part.address, part.bytes);
            static_cast<void>(drain());
        }
        std::ranges::transform(there, here.begin(), [&](void *address) { return address ? copies[address].data() : nullptr; });
        if (!run_to_end(launch, on_device)) return;
        call(host_kernels(), here.data());
        for (std::size_t i = 0; i < kParts; ++i) {
            if (there[i] && parts[i].use != Part::Use::read) settle(launch, there[i], here[i], parts[i].bytes, parts[i].loosely);
        }
        audits_.note_end(launch.use, launch.length);
    }

    /// Runs a kernel that leaves its input unchanged, so that `on_host` can fetch the input in pieces afterwards. The caller
    /// waits for such an audit.
    template <class Call, class Recompute> void run_first(Launch &launch, const Call &on_device, const Recompute &on_host) {
        backlog_.finish();
        choose_way(launch);
        if (!needs_host(launch, on_device) || !run_to_end(launch, on_device)) return;
        on_host();
        audits_.note_end(launch.use, launch.length);
    }

    void sum_squares(const OuterCall &call);

    std::unique_ptr<Queue> queue_;
    Audits &audits_;
    const AuditsWait where_;
    std::atomic<bool> is_stuck_{false};  ///< a kernel has not ended, or an audit could not run
    Error stuck_;                        ///< constant once `is_stuck_` is set
    Backlog backlog_;
};

void AuditedQueue::chunk_checksums(std::uint64_t *checksums, const void *data, std::size_t bytes) {
    Launch launch = launch_of("chunk_checksums", 0, Type::u8, bytes);
    const auto on_device = [&] { queue_->chunk_checksums(checksums, data, bytes); };
    run_first(launch, on_device, [&] {
        each_piece(bytes, [&](std::size_t first, std::size_t now) {
            const auto sums =
                kernel::chunk_checksums(fetch<std::byte>(static_cast<const std::byte *>(data) + first, now).data(), now);
            settle(launch, checksums + first / kernel::kHashChunkBytes, sums.data(), sums.size() * sizeof sums[0]);
        });
    });
}

void AuditedQueue::first_not_finite(std::uint64_t *index, Type type, const void *data, std::size_t count) {
    Launch launch = launch_of("first_not_finite", variant_of(type), type, count);
    const auto on_device = [&] { queue_->first_not_finite(index, type, data, count); };
    run_first(launch, on_device, [&] {
        std::uint64_t found = 0;
        each_piece(count, [&](std::size_t first, std::size_t now) {
            if (found < first) return;
            const auto piece =
                fetch<std::byte>(static_cast<const std::byte *>(data) + first * size_of(type), now * size_of(type));
            found += kernel::first_not_finite(type, piece.data(), now);
        });
        settle(launch, index, &found, sizeof found);
    });
}

void AuditedQueue::select_largest(const Entries &out, const float *data, std::size_t count, std::size_t keep) {
    Launch launch = launch_of("select_largest", 0, Type::f32, count);
    const auto on_device = [&] { queue_->select_largest(out, data, count, keep); };
    run_first(launch, on_device, [&] {
        each_piece(count, [&](std::size_t first, std::size_t now) {
            const std::size_t before = first / op::kSparseChunk * keep,
                              entries = (now + op::kSparseChunk - 1) / op::kSparseChunk * keep;
            std::vector<std::uint64_t> positions(entries);
            std::vector<float> values(entries);
            host_kernels().select_largest({positions.data(), values.data(), entries}, fetch<float>(data + first, now).data(), now,
                                          keep);
            for (std::uint64_t &position : positions)
                position += first;
            settle(launch, out.positions + before, positions.data(), entries * sizeof positions[0]);
            settle(launch, out.values + before, values.data(), entries * sizeof values[0]);
        });
    });
}

/// The audit sees that each entry has arrived, but not that the other elements are unchanged.
void AuditedQueue::scatter(float *data, std::size_t count, const Entries &entries, bool clear) {
    if (clear) outer({.op = OuterCall::Op::zero, .state = data, .count = count});
    Launch launch = launch_of("scatter", 0, Type::f32, entries.count);
    const auto on_device = [&] { queue_->scatter(data, count, entries, false); };
    run_first(launch, on_device, [&] {
        const auto positions = fetch<std::uint64_t>(entries.positions, entries.count);
        const auto values = fetch<float>(entries.values, entries.count);
        const auto [least, most] = std::ranges::minmax(positions);
        each_piece(most + 1 - least, [&, least = least](std::size_t past_least, std::size_t now) {
            const std::size_t first = least + past_least;
            std::vector<float> piece = fetch<float>(data + first, now);
            for (std::size_t i = 0; i < positions.size(); ++i) {
                if (positions[i] - first < now) piece[positions[i] - first] = values[i];
            }
            settle(launch, data + first, piece.data(), now * sizeof(float));
        });
    });
}

void AuditedQueue::sum_squares(const OuterCall &call) {
    Launch launch = launch_of("outer", variant_of(call.op), Type::f32, call.summed);
    const auto on_device = [&] { queue_->outer(call); };
    run_first(launch, on_device, [&] {
        each_piece(call.summed, [&](std::size_t first, std::size_t now) {
            std::vector<float> sums((now + kSquareRun - 1) / kSquareRun * kSquareLanes);
            const std::vector<float> piece = fetch<float>(call.gradient + first, now);
            host_kernels().outer(
                {.op = call.op, .state = sums.data(), .gradient = piece.data(), .count = sums.size(), .summed = now});
            settle(launch, call.state + first / kSquareRun * kSquareLanes, sums.data(), sums.size() * sizeof(float), Type::f32);
        });
    });
}

/// Each piece is a launch, so that one audit recomputes a block of an outer step, and no launch is longer than an audited one.
void AuditedQueue::outer(const OuterCall &call) {
    if (call.op == OuterCall::Op::squares) return sum_squares(call);
    each_piece(call.count, [&](std::size_t first, std::size_t now) {
        const auto part = [&](Part::Use use, const void *address, Type type) {
            std::byte *const begin = static_cast<std::byte *>(const_cast<void *>(address));
            return Part{use, begin ? begin + first * size_of(type) : nullptr, now * size_of(type), type};
        };
        using enum Part::Use;
        run(launch_of("outer", variant_of(call.op, call.type), call.type, now),
            {part(changed, call.parameters, call.type), part(changed, call.state, Type::f32),
             part(changed, call.momentum, Type::f32), part(read, call.start, Type::f32), part(read, call.gradient, Type::f32),
             part(read, call.correction, call.type)},
            [=](Kernels &k, void **at) {
                const auto floats = [&](int i) { return static_cast<float *>(at[i]); };
                k.outer({call.op, call.type, at[0], floats(1), floats(2), floats(3), floats(4), call.rate, call.by, call.push,
                         now, 0, at[5]});
            });
    });
}

}  // namespace

std::unique_ptr<Queue> audited(std::unique_ptr<Queue> queue, Audits &audits, AuditsWait where) {
    return std::make_unique<AuditedQueue>(std::move(queue), audits, where);
}

}  // namespace pccl::device
