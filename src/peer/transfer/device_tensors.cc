// See device_tensors.h.
#include "peer/transfer/device_tensors.h"

#include <string>
#include <utility>

#include "device/copy.h"
#include "kernel/hash.h"
#include "peer/transfer/state_transfer.h"

namespace pccl::peer {

Result<device::Queue *> DeviceTensors::queue(int device) {
    if (const auto known = queues_.find(device); known != queues_.end()) return known->second.get();
    auto made = device::make_queue({device});
    if (!made) return made.error();
    return queues_.emplace(device, std::move(*made)).first->second.get();
}

Status DeviceTensors::hash(std::vector<SharedTensor> &tensors, PinnedMemory &pinned) {
    const auto chunks = [](const SharedTensor &tensor) {
        return (tensor.data.bytes() + kernel::kHashChunkBytes - 1) / kernel::kHashChunkBytes;
    };
    std::size_t total = 0;
    for (const SharedTensor &tensor : tensors)
        total += tensor.place.host() ? 0 : chunks(tensor);
    if (total == 0) return {};
    std::string why;
    device::Driver *const driver = device::driver(&why);
    if (!driver) return Error{pcclInvalidArgument, "a tensor is in the memory of a device, which cannot be used: " + why};
    PCCL_TRY(pinned.open(*driver));  // for the chunks that other peers request
    const auto memory = driver->allocate_pinned(total * sizeof(std::uint64_t));
    if (!memory) return memory.error();
    auto *const sums = reinterpret_cast<std::uint64_t *>(memory->get());
    std::size_t at = 0;
    for (const SharedTensor &tensor : tensors) {
        if (tensor.place.host() || tensor.data.bytes() == 0) continue;
        const auto to = queue(tensor.place.device);
        if (!to) return to.error();
        (*to)->chunk_checksums(sums + at, tensor.data.read(0), tensor.data.bytes());
        at += chunks(tensor);
    }
    PCCL_TRY(drain());
    at = 0;
    for (SharedTensor &tensor : tensors) {
        if (tensor.place.host()) continue;
        tensor.checksums.assign(sums + at, sums + at + chunks(tensor));
        at += chunks(tensor);
    }
    return {};
}

void DeviceTensors::read(const SharedTensor &tensor, std::size_t offset, std::byte *to, std::size_t bytes,
                         std::function<void()> then) {
    device::Queue &queue = *queues_.at(tensor.place.device);  // made by hash()
    queue.copy(to, tensor.data.read(offset), bytes);
    queue.call(std::move(then));
}

Status DeviceTensors::status(const SharedTensor &tensor) {
    device::Queue &queue = *queues_.at(tensor.place.device);
    const auto passed = queue.passed(queue.mark());
    return passed ? Status{} : passed.error();
}

void DeviceTensors::write(const SharedTensor &tensor, std::size_t offset, const std::byte *from, std::size_t bytes) {
    queues_.at(tensor.place.device)->copy(tensor.data.write(offset), from, bytes);
}

Status DeviceTensors::drain() {
    Status worst;
    for (auto &[device, queue] : queues_) {
        if (Status done = queue->drain(); !done && worst) worst = std::move(done);
    }
    return worst;
}

}  // namespace pccl::peer
