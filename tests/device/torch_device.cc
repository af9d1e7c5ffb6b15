// A device of PyTorch on GPU 1 of the emulator, with streams that run late. bindings/python/tests/helpers/standin.py builds and
// loads it.
//
// A copy is work on the current stream. All other arithmetic runs on the CPU, between such copies.
// Freed blocks are cached, and are given out again at once on their stream, as PyTorch does for CUDA.
#include <ATen/EmptyTensor.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/_reshape_alias_native.h>
#include <ATen/ops/as_strided_native.h>
#include <ATen/ops/from_blob.h>
#include <ATen/ops/view_native.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>
#include <dlfcn.h>
#include <torch/library.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstdlib>
#include <functional>
#include <map>
#include <mutex>
#include <thread>

namespace {

constexpr c10::DeviceType kType = c10::DeviceType::PrivateUse1;
constexpr c10::StreamId kLegacyStream = 1;
/// Each copy is this late, unless STANDIN_PROMPT is set.
const std::chrono::milliseconds kDelay{std::getenv("STANDIN_PROMPT") ? 0 : 10};
const c10::Device kDevice(kType, 0);

/// Calls a function of the emulator. A PyTorch for CUDA has other functions with the same names.
template <class Result = int, class... Arguments> Result emulator(const char *name, Arguments... arguments) {
    static void *const library = ::dlopen("libcuda.so.1", RTLD_NOW | RTLD_NOLOAD);
    reinterpret_cast<int (*)(int)>(::dlsym(library, "cudaSetDevice"))(1);
    return reinterpret_cast<Result (*)(Arguments...)>(::dlsym(library, name))(arguments...);
}

/// The id of a stream is its handle.
thread_local c10::StreamId current_stream = kLegacyStream;

c10::Stream stream_with(c10::StreamId id) { return c10::Stream(c10::Stream::UNSAFE, kDevice, id); }

struct Guard final : c10::impl::DeviceGuardImplInterface {
    c10::DeviceType type() const override { return kType; }
    c10::Device exchangeDevice(c10::Device) const override { return kDevice; }
    c10::Device getDevice() const override { return kDevice; }
    void setDevice(c10::Device) const override {}
    void uncheckedSetDevice(c10::Device) const noexcept override {}
    c10::DeviceIndex deviceCount() const noexcept override { return 1; }
    c10::Stream getStream(c10::Device) const override { return stream_with(current_stream); }
    c10::Stream getDefaultStream(c10::Device) const override { return stream_with(kLegacyStream); }
    c10::Stream exchangeStream(c10::Stream next) const override { return stream_with(std::exchange(current_stream, next.id())); }
    // NOLINTNEXTLINE(performance-no-int-to-ptr): the id of a stream is its address
    void *getStreamNativeHandle(c10::Stream stream) const override { return reinterpret_cast<void *>(stream.id()); }
    void synchronizeStream(const c10::Stream &stream) const override { emulator("cudaStreamSynchronize", stream.id()); }
    c10::Stream getNewStream(c10::Device, int) const override {
        c10::StreamId made = 0;
        emulator("cudaStreamCreateWithFlags", &made, 1U);
        return stream_with(made);
    }
    c10::Stream getStreamFromGlobalPool(c10::Device device, bool) const override {
        static const std::array pool{getNewStream(device, 0), getNewStream(device, 0), getNewStream(device, 0)};
        static std::atomic<std::size_t> turn;
        return pool.at(turn++ % pool.size());
    }
    void record(void **event, const c10::Stream &stream, c10::DeviceIndex, c10::EventFlag) const override {
        if (!*event) emulator("cudaEventCreateWithFlags", event, 0U);
        emulator("cudaEventRecord", *event, stream.id());
    }
    void block(void *event, const c10::Stream &stream) const override {
        if (event) emulator("cudaStreamWaitEvent", stream.id(), event, 0U);
    }
    void destroyEvent(void *event, c10::DeviceIndex) const noexcept override { emulator("cudaEventDestroy", event); }
};

class Cache final : public c10::Allocator {
public:
    c10::DataPtr allocate(std::size_t bytes) override {
        auto block = std::make_unique<Block>(Block{{current_stream, bytes}, nullptr});
        const std::lock_guard lock(mutex_);
        if (const auto kept = free_.extract(block->key)) block->address = kept.mapped();
        if (!block->address) TORCH_CHECK(emulator("cudaMalloc", &block->address, bytes + 1) == 0, "out of memory");
        void *const address = block->address;
        return {address, block.release(), &give_back, kDevice};
    }
    void copy_data(void *, const void *, std::size_t) const override { TORCH_CHECK(false, "not implemented"); }

    void empty() {
        const std::lock_guard lock(mutex_);
        for (const auto &[key, address] : std::exchange(free_, {}))
            emulator("cudaFree", address);
    }
    static Cache &only() {
        static auto *const cache = new Cache;  // tensors are freed while the process ends
        return *cache;
    }

private:
    using Key = std::pair<c10::StreamId, std::size_t>;
    struct Block {
        Key key;
        void *address;
    };

    static void give_back(void *freed) {
        const std::unique_ptr<Block> block(static_cast<Block *>(freed));
        const std::lock_guard lock(only().mutex_);
        only().free_.emplace(block->key, block->address);
    }

    std::mutex mutex_;
    std::multimap<Key, void *> free_;
};

struct Hooks final : at::PrivateUse1HooksInterface {
    bool hasPrimaryContext(c10::DeviceIndex) const override { return true; }
};

/// The elements as the device sees them. Like the argument of a kernel, the result does not keep the memory.
at::Tensor content_of(const at::Tensor &tensor) {
    void *const first = emulator<void *>("emulator_content", tensor.data_ptr());
    return at::from_blob(first, tensor.sizes(), tensor.strides(), at::TensorOptions(tensor.scalar_type()));
}

at::Tensor copy(const at::Tensor &from, const at::Tensor &to, bool non_blocking) {
    if (to.numel() == 0) return to;
    using Work = std::function<void()>;
    const auto run = +[](void *work) {
        std::this_thread::sleep_for(kDelay);
        (*std::unique_ptr<Work>(static_cast<Work *>(work)))();
    };
    const c10::InferenceMode plain(false);
    emulator("cudaLaunchHostFunc", current_stream, run,
             new Work([source = content_of(from), target = content_of(to),
                       kept = to.is_cpu() && non_blocking ? to.storage() : c10::Storage()] { target.copy_(source); }));
    if (from.is_cpu() || (to.is_cpu() && !non_blocking)) emulator("cudaStreamSynchronize", current_stream);
    return to;
}

at::Tensor empty(c10::IntArrayRef size, std::optional<at::ScalarType> type, std::optional<at::Layout>, std::optional<at::Device>,
                 std::optional<bool>, std::optional<at::MemoryFormat> format) {
    const c10::DispatchKeySet keys(c10::DispatchKey::PrivateUse1);
    return at::detail::empty_generic(size, &Cache::only(), keys, c10::dtype_or_default(type), format);
}

at::Tensor empty_strided(c10::IntArrayRef size, c10::IntArrayRef stride, std::optional<at::ScalarType> type,
                         std::optional<at::Layout>, std::optional<at::Device>, std::optional<bool>) {
    const c10::DispatchKeySet keys(c10::DispatchKey::PrivateUse1);
    return at::detail::empty_strided_generic(size, stride, &Cache::only(), keys, c10::dtype_or_default(type));
}

at::Tensor copy_and_resize(const at::Tensor &from, const at::Tensor &to) { return copy(from, to, false); }

/// A real GPU makes the host wait only for a result that is no tensor, so the waits for other results are not counted.
void on_the_cpu(const c10::OperatorHandle &op, torch::jit::Stack *stack) {
    const long stalls = emulator<long>("emulator_count", "own stall");
    at::native::cpu_fallback(op, stack);
    const auto is_tensor = [](const c10::Argument &result) { return result.type()->kind() == c10::TypeKind::TensorType; };
    if (std::ranges::all_of(op.schema().returns(), is_tensor)) emulator<void>("emulator_set_own_stalls", stalls);
}

C10_REGISTER_GUARD_IMPL(PrivateUse1, Guard);

}  // namespace

TORCH_LIBRARY_IMPL(aten, PrivateUse1, m) {
    c10::SetAllocator(kType, &Cache::only());
    at::RegisterPrivateUse1HooksInterface(new Hooks);
    m.impl("empty.memory_format", empty);
    m.impl("empty_strided", empty_strided);
    m.impl("_copy_from", copy);
    m.impl("_copy_from_and_resize", copy_and_resize);
    m.impl("as_strided", at::native::as_strided_tensorimpl);
    m.impl("view", at::native::view);
    m.impl("_reshape_alias", at::native::_reshape_alias);
}

TORCH_LIBRARY_IMPL(_, PrivateUse1, m) { m.fallback(torch::CppFunction::makeFromBoxedFunction<&on_the_cpu>()); }

extern "C" __attribute__((visibility("default"))) void standin_empty_cache() { Cache::only().empty(); }
