// The collective calls of pccl-test-device-peer: the test peer, with all buffers of its reduces in the memory of a simulated
// device.
//
// The linker directs the calls of the test peer to the functions __wrap_*, and __real_* to the library.
#include "common/elements.h"
#include "device_peer/mirror.h"

#include <atomic>
#include <cstdlib>
#include <deque>
#include <map>
#include <memory>
#include <mutex>
#include <vector>

namespace pccl::itest {

namespace {

/// The library loads the simulated device at the first use of such memory.
[[maybe_unused]] const int named = ::setenv("PCCL_CUDA_LIBRARY", PCCL_SIMULATED_DEVICE, 0);

std::size_t bytes_of(const pcclReduceDescriptor_t &d, std::size_t elements) {
    return elements * tools::size_of(d.src_descriptor.datatype);
}

/// Operations that were launched and not awaited.
struct Flights {
    std::mutex mutex;
    std::map<std::pair<pcclComm_t *, std::uint64_t>, std::deque<std::unique_ptr<Mirror>>> all;

    void add(const pcclAsyncReduceOp_t &handle, std::unique_ptr<Mirror> mirror) {
        const std::scoped_lock lock(mutex);
        all[{handle.comm, handle.tag}].push_back(std::move(mirror));
    }
    std::unique_ptr<Mirror> take(const pcclAsyncReduceOp_t &handle) {
        const std::scoped_lock lock(mutex);
        auto &waiting = all[{handle.comm, handle.tag}];
        if (waiting.empty()) return nullptr;
        auto mirror = std::move(waiting.front());
        waiting.pop_front();
        return mirror;
    }
};

Flights &flights() {
    static auto *const flights = new Flights;  // the process ends while operations run
    return *flights;
}

/// The element at which the next operation kills this process; null: it does not.
std::atomic<const unsigned char *> fatal{nullptr};

Mirror::Part part(const void *address, std::size_t bytes) { return {const_cast<void *>(address), bytes}; }

}  // namespace

}  // namespace pccl::itest

using namespace pccl::itest;

extern "C" {

void __wrap_pccl_test_die_at(unsigned char *element) { fatal = element; }

decltype(pcclAllReduceWithOptions) __real_pcclAllReduceWithOptions;
decltype(pcclAllReduceAsyncWithOptions) __real_pcclAllReduceAsyncWithOptions;
decltype(pcclAwaitAsyncReduceWithReport) __real_pcclAwaitAsyncReduceWithReport;
decltype(pcclAwaitAsyncReduce) __real_pcclAwaitAsyncReduce;
decltype(pcclAllReduceMultipleWithRetry) __real_pcclAllReduceMultipleWithRetry;
decltype(pcclReduceScatter) __real_pcclReduceScatter;
decltype(pcclAllGather) __real_pcclAllGather;
decltype(pcclReduceScatterAsync) __real_pcclReduceScatterAsync;
decltype(pcclAllGatherAsync) __real_pcclAllGatherAsync;

pcclResult_t __wrap_pcclAllReduceWithOptions(const void *send, void *recv, const pcclReduceDescriptor_t *d,
                                             const pcclReduceOptions_t *options, const pcclComm_t *comm,
                                             pcclReduceReport_t *report) {
    const std::size_t bytes = bytes_of(*d, d->count);
    Mirror mirror(part(send, bytes), part(recv, bytes));
    const auto with = mirror.with_device(options);
    mirror.die_at(fatal);
    const pcclResult_t result = __real_pcclAllReduceWithOptions(mirror.send(), mirror.receive(), d, &with, comm, report);
    mirror.copy_back();
    return result;
}

pcclResult_t __wrap_pcclAllReduceAsyncWithOptions(const void *send, void *recv, const pcclReduceDescriptor_t *d,
                                                  const pcclReduceOptions_t *options, const pcclComm_t *comm,
                                                  pcclAsyncReduceOp_t *handle) {
    const std::size_t bytes = bytes_of(*d, d->count);
    auto mirror = std::make_unique<Mirror>(part(send, bytes), part(recv, bytes));
    const auto with = mirror->with_device(options);
    mirror->die_at(fatal);
    const auto result = __real_pcclAllReduceAsyncWithOptions(mirror->send(), mirror->receive(), d, &with, comm, handle);
    if (result == pcclSuccess) flights().add(*handle, std::move(mirror));
    return result;
}

pcclResult_t __wrap_pcclAllReduceAsync(const void *send, void *recv, const pcclReduceDescriptor_t *d, const pcclComm_t *comm,
                                       pcclAsyncReduceOp_t *handle) {
    return __wrap_pcclAllReduceAsyncWithOptions(send, recv, d, nullptr, comm, handle);
}

pcclResult_t __wrap_pcclAwaitAsyncReduceWithReport(const pcclAsyncReduceOp_t *handle, pcclReduceReport_t *report) {
    const auto mirror = flights().take(*handle);
    const pcclResult_t result = __real_pcclAwaitAsyncReduceWithReport(handle, report);
    if (mirror) mirror->copy_back();
    return result;
}

pcclResult_t __wrap_pcclAwaitAsyncReduce(const pcclAsyncReduceOp_t *handle, pcclReduceInfo_t *info) {
    const auto mirror = flights().take(*handle);
    const pcclResult_t result = __real_pcclAwaitAsyncReduce(handle, info);
    if (mirror) mirror->copy_back();
    return result;
}

pcclResult_t __wrap_pcclAllReduceMultipleWithRetry(const pcclReduceOpDescriptor_t *descriptors, size_t count,
                                                   const pcclComm_t *comm, pcclReduceInfo_t *info, int max_in_flight) {
    std::vector<pcclReduceOpDescriptor_t> all(descriptors, descriptors + count);
    std::vector<std::unique_ptr<Mirror>> mirrors;
    for (auto &each : all) {
        const std::size_t bytes = bytes_of(each.descriptor, each.descriptor.count);
        mirrors.push_back(std::make_unique<Mirror>(part(each.sendbuf, bytes), part(each.recvbuf, bytes)));
        mirrors.back()->write();
        each.sendbuf = mirrors.back()->send();
        each.recvbuf = mirrors.back()->receive();
    }
    const pcclResult_t result = __real_pcclAllReduceMultipleWithRetry(all.data(), count, comm, info, max_in_flight);
    for (const auto &mirror : mirrors)
        mirror->copy_back();
    return result;
}

pcclResult_t __wrap_pcclReduceScatter(const void *send, void *recv, const pcclReduceDescriptor_t *d, const pcclShard_t *shard,
                                      const pcclReduceOptions_t *options, const pcclComm_t *comm, pcclReduceReport_t *report) {
    Mirror mirror(part(send, bytes_of(*d, d->count)), part(recv, bytes_of(*d, shard->elements)));
    const auto with = mirror.with_device(options);
    const pcclResult_t result = __real_pcclReduceScatter(mirror.send(), mirror.receive(), d, shard, &with, comm, report);
    mirror.copy_back();
    return result;
}

pcclResult_t __wrap_pcclAllGather(const void *send, void *recv, const pcclReduceDescriptor_t *d, const pcclShard_t *shard,
                                  const pcclReduceOptions_t *options, const pcclComm_t *comm, pcclReduceReport_t *report) {
    Mirror mirror(part(send, bytes_of(*d, shard->elements)), part(recv, bytes_of(*d, d->count)));
    const auto with = mirror.with_device(options);
    const pcclResult_t result = __real_pcclAllGather(mirror.send(), mirror.receive(), d, shard, &with, comm, report);
    mirror.copy_back();
    return result;
}

pcclResult_t __wrap_pcclReduceScatterAsync(const void *send, void *recv, const pcclReduceDescriptor_t *d,
                                           const pcclShard_t *shard, const pcclReduceOptions_t *options, const pcclComm_t *comm,
                                           pcclAsyncReduceOp_t *handle) {
    auto mirror = std::make_unique<Mirror>(part(send, bytes_of(*d, d->count)), part(recv, bytes_of(*d, shard->elements)));
    const auto with = mirror->with_device(options);
    const auto result = __real_pcclReduceScatterAsync(mirror->send(), mirror->receive(), d, shard, &with, comm, handle);
    if (result == pcclSuccess) flights().add(*handle, std::move(mirror));
    return result;
}

pcclResult_t __wrap_pcclAllGatherAsync(const void *send, void *recv, const pcclReduceDescriptor_t *d, const pcclShard_t *shard,
                                       const pcclReduceOptions_t *options, const pcclComm_t *comm, pcclAsyncReduceOp_t *handle) {
    auto mirror = std::make_unique<Mirror>(part(send, bytes_of(*d, shard->elements)), part(recv, bytes_of(*d, d->count)));
    const auto with = mirror->with_device(options);
    const auto result = __real_pcclAllGatherAsync(mirror->send(), mirror->receive(), d, shard, &with, comm, handle);
    if (result == pcclSuccess) flights().add(*handle, std::move(mirror));
    return result;
}

}  // extern "C"
