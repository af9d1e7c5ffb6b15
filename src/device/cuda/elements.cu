// The kernels on plain elements. See queue.h.
#include "device/arithmetic/kernels.h"
#include "device/cuda/launch.h"

namespace pccl::device::cuda {

namespace {

/// *index = the lower one of *found and count.
struct StoreFound {
    std::uint64_t *index;
    const unsigned long long *found;
    std::size_t count;

    PCCL_ELEMENT void operator()(std::size_t) const {
        each_lane([&](int lane) {
            if (lane == 0) *index = *found < count ? *found : count;
        });
    }
};

}  // namespace

void CudaQueue::combine(const kernel::Combine &how, void *out, const void *a, const void *b, std::size_t count) {
    run("combining", [&](const Launch &launch) { device::combine(launch, how, out, a, b, count); });
}

void CudaQueue::finish(op::Type type, op::Op op, void *out, const void *in, std::size_t count, std::uint32_t divisor) {
    run("finishing a result", [&](const Launch &launch) {
        if (!device::finish(launch, type, op, out, in, count, divisor) && out != in) copy(out, in, count * op::size_of(type));
    });
}

void CudaQueue::widen(op::Type type, op::Op op, void *out, const void *in, std::size_t count) {
    run("widening elements", [&](const Launch &launch) {
        if (!device::widen(launch, type, op, out, in, count) && out != in) copy(out, in, count * op::size_of(type));
    });
}

void CudaQueue::chunk_checksums(std::uint64_t *checksums, const void *data, std::size_t bytes) {
    run("hashing", [&](const Launch &launch) { device::chunk_checksums(launch, checksums, data, bytes); });
}

void CudaQueue::first_not_finite(std::uint64_t *index, op::Type type, const void *data, std::size_t count) {
    run("searching an element", [&](const Launch &launch) {
        if (!check(cudaMemsetAsync(found_, 0xFF, sizeof *found_, stream_), "searching an element")) return;
        device::first_not_finite(launch, found_, type, data, count);
        launch(StoreFound{index, found_, count}, 1);
    });
}

void CudaQueue::select_largest(const Entries &out, const float *data, std::size_t count, std::size_t keep) {
    run("selecting elements", [&](const Launch &launch) { device::select_largest(launch, out, data, count, keep); });
}

void CudaQueue::scatter(float *data, std::size_t count, const Entries &entries, bool clear) {
    run("scattering elements", [&](const Launch &launch) { device::scatter(launch, data, count, entries, clear); });
}

void CudaQueue::outer(const OuterCall &call) {
    run("an outer step", [&](const Launch &launch) { device::outer(launch, call); });
}

}  // namespace pccl::device::cuda
