// Compares the speed of a device's kernels with that of a copy on the device, and measures copies between the device and pinned
// host memory. Prints one line of JSON for each. See gpu_check.sh.
//
// Usage: pccl-kernel-speed <MiB of float32 operands>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <functional>
#include <string>

#include "device/device.h"

namespace {

using namespace pccl;
using device::Memory;
using device::Queue;
using op::Op;
using op::Quantization;
using op::Type;

template <class T> T need(Result<T> result) {
    if (result) return std::move(*result);
    std::fprintf(stderr, "pccl-kernel-speed: %s\n", result.error().what.c_str());
    std::exit(2);
}

void need(const Status &status) {
    if (status) return;
    std::fprintf(stderr, "pccl-kernel-speed: %s\n", status.what().c_str());
    std::exit(2);
}

class Speed {
public:
    Speed(device::Driver &driver, std::size_t count)
        : count_(count), queue_(need(driver.make_queue(0))), second_(need(driver.make_queue(0))),
          a_(need(driver.allocate(0, 4 * count))), b_(need(driver.allocate(0, 4 * count))),
          c_(need(driver.allocate(0, 4 * count))), d_(need(driver.allocate(0, 4 * count))),
          packed_(need(driver.allocate(0, 4 * count))), host_(need(driver.allocate_pinned(4 * count))),
          other_host_(need(driver.allocate_pinned(4 * count))) {
        auto *const values = reinterpret_cast<float *>(host_.get());
        for (std::size_t i = 0; i < count; ++i)
            values[i] = static_cast<float>(static_cast<int>(i * 2654435761U % 2001) - 1000) / 1000;
        for (const Memory &each : {a_, b_, c_, d_, packed_})
            queue_->copy(each.get(), host_.get(), 4 * count);
        need(queue_->drain());
    }

    void run() {
        copies();
        elements();
        for (const Quantization how : {Quantization{op::Quant::min_max, Type::u8},
                                       {op::Quant::zero_point_scale, Type::u4},
                                       {op::Quant::block_scale, Type::i8, 32, op::Scale::floating},
                                       {op::Quant::block_scale, Type::u4, 32, op::Scale::power_of_two}})
            quantized(how);
    }

private:
    /// Times `call`, which reads and writes `bytes` bytes, and prints it. Returns GB/s.
    double time(const char *kind, const std::string &name, double bytes, const std::function<void()> &call) {
        const int times = count_ > (1 << 18) ? 10 : 1;  // the smallest size is for runs without a GPU
        call();
        drain();
        const auto begin = std::chrono::steady_clock::now();
        for (int i = 0; i < times; ++i)
            call();
        drain();
        const std::chrono::duration<double> elapsed = std::chrono::steady_clock::now() - begin;
        const double speed = bytes * times / elapsed.count() / 1e9;
        std::printf("{\"kind\": \"%s\", \"name\": \"%s\", \"gbs\": %.2f, \"of_copy\": %.3f}\n", kind, name.c_str(), speed,
                    copy_ == 0 ? 1 : speed / copy_);
        std::fflush(stdout);
        return speed;
    }

    void drain() {
        need(queue_->drain());
        need(second_->drain());
    }

    void copies() {
        const double bytes = 4.0 * static_cast<double>(count_);
        const auto to_device = [this] { queue_->copy(a_.get(), host_.get(), 4 * count_); };
        const auto to_host = [this] { second_->copy(other_host_.get(), b_.get(), 4 * count_); };
        time("transfer", "pinned host memory to device", bytes, to_device);
        time("transfer", "device to pinned host memory", bytes, to_host);
        time("transfer", "both ways at once", 2 * bytes, [&] {
            to_device();
            to_host();
        });
        copy_ = time("copy", "copy on the device", 2 * bytes, [this] { queue_->copy(c_.get(), a_.get(), 4 * count_); });
    }

    void elements() {
        const auto n = static_cast<double>(count_);
        void *const a = a_.get(), *const b = b_.get(), *const c = c_.get();
        const auto combine = [&](const char *name, double bytes, kernel::Combine how) {
            time("kernel", name, bytes * n, [=, this] { queue_->combine(how, c, a, b, count_); });
        };
        combine("combine float32 sum", 12, {Type::f32, Op::sum, false, false});
        combine("combine float32 max", 12, {Type::f32, Op::max, false, false});
        combine("combine bfloat16 sum into float32", 10, {Type::bf16, Op::sum, false, true});
        combine("combine float16 max", 6, {Type::f16, Op::max, true, true});
        combine("combine int32 sum", 12, {Type::i32, Op::sum, false, false});
        time("kernel", "finish float32 average of 3", 8 * n, [=, this] { queue_->finish(Type::f32, Op::avg, c, a, count_, 3); });
        time("kernel", "finish bfloat16 average of 2", 6 * n,
             [=, this] { queue_->finish(Type::bf16, Op::avg, c, a, count_, 2); });
        time("kernel", "finish float16 sum", 6 * n, [=, this] { queue_->finish(Type::f16, Op::sum, c, a, count_, 1); });
        time("kernel", "widen bfloat16", 6 * n, [=, this] { queue_->widen(Type::bf16, Op::sum, c, a, count_); });
        time("kernel", "hash", 4 * n,
             [=, this] { queue_->chunk_checksums(reinterpret_cast<std::uint64_t *>(c), a, 4 * count_); });
        time("kernel", "find a float32 that is not finite", 4 * n,
             [=, this] { queue_->first_not_finite(reinterpret_cast<std::uint64_t *>(c), Type::f32, a, count_); });
        device::OuterCall step{.op = device::OuterCall::Op::nesterov, .rate = 0.7F, .by = 0.9F, .count = count_};
        step.state = reinterpret_cast<float *>(a);
        step.momentum = reinterpret_cast<float *>(b);
        step.gradient = reinterpret_cast<const float *>(d_.get());
        time("kernel", "outer step of Nesterov", 20 * n, [=, this] { queue_->outer(step); });
    }

    void quantized(Quantization how) {
        const auto n = static_cast<double>(count_);
        const double packed_bytes =
            op::code_bytes(how.type, count_) + n * (how.block != 0 ? 4.0 / how.block : 8.0 / op::kQuantBlock);
        const std::string name = std::string(" ") + name_of(how.algorithm) + " " + name_of(how.type);
        void *const a = a_.get(), *const c = c_.get(), *const packed = packed_.get();
        time("kernel", "quantize_input" + name, 4 * n + packed_bytes,
             [=, this] { queue_->quantize_input(how, Type::f32, packed, a, count_, {}); });
        time("kernel", "dequantize" + name, 4 * n + packed_bytes,
             [=, this] { queue_->dequantize(how, Type::f32, c, packed, count_); });
        time("kernel", "requantize" + name, 4 * n + 2 * packed_bytes,
             [=, this] { queue_->requantize(how, Type::f32, Op::sum, packed, a, count_, {}); });
        time("kernel", "requantize_final" + name, 8 * n + 2 * packed_bytes,
             [=, this] { queue_->requantize_final(how, Type::f32, Op::avg, packed, a, c, count_, 3, {}); });
        const kernel::Feedback feedback{b_.get(), d_.get()};
        time("kernel", "quantize_input with feedback" + name, 12 * n + packed_bytes,
             [=, this] { queue_->quantize_input(how, Type::f32, packed, a, count_, feedback); });
    }

    std::size_t count_;
    std::unique_ptr<Queue> queue_;
    std::unique_ptr<Queue> second_;
    Memory a_, b_, c_, d_, packed_, host_, other_host_;
    double copy_ = 0;
};

}  // namespace

int main(int argc, char **argv) {
    const long mebibytes = argc == 2 ? std::strtol(argv[1], nullptr, 10) : 0;
    if (mebibytes <= 0) {
        std::fprintf(stderr, "usage: pccl-kernel-speed <MiB of float32 operands>\n");
        return 2;
    }
    std::string why;
    device::Driver *const driver = device::driver(&why);
    if (driver == nullptr) {
        std::fprintf(stderr, "pccl-kernel-speed: %s\n", why.c_str());
        return 2;
    }
    std::printf("{\"kind\": \"device\", \"name\": \"%s\"}\n", driver->describe(0).c_str());
    Speed(*driver, (static_cast<std::size_t>(mebibytes) << 20) / 4).run();
    return 0;
}
