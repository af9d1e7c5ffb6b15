// See mirror.h.
#include "device_peer/mirror.h"

#include <atomic>
#include <stdexcept>
#include <string>

#include "device/simulated/simulated_device.h"

namespace pccl::itest {

namespace {

constexpr std::size_t kAlignment = 64;
constexpr unsigned kLate_us = 300;

bool contains(const Mirror::Part &whole, const Mirror::Part &part) {
    const auto *begin = static_cast<const unsigned char *>(whole.address), *at = static_cast<const unsigned char *>(part.address);
    return at && begin && at >= begin && at + part.bytes <= begin + whole.bytes;
}

void require(bool done, const char *what) {
    if (!done) throw std::runtime_error(std::string("simulated device: ") + what);
}

}  // namespace

Mirror::Block Mirror::make(Part host) {
    if (!host.address || host.bytes == 0) return {};
    const std::size_t offset = reinterpret_cast<std::uintptr_t>(host.address) % kAlignment;
    void *const allocation = pccl_sim_allocate(0, offset + host.bytes);
    require(allocation, "no memory");
    return {host, allocation, static_cast<unsigned char *>(allocation) + offset};
}

void *Mirror::device_of(Part host) const {
    for (const Block &block : blocks_) {
        if (block.device && contains(block.host, host))
            return block.device + (static_cast<unsigned char *>(host.address) - static_cast<unsigned char *>(block.host.address));
    }
    return nullptr;
}

Mirror::Mirror(Part send, Part receive) {
    const bool inside = contains(send, receive), around = contains(receive, send);
    blocks_[0] = make(around ? receive : send);
    if (!inside && !around) blocks_[1] = make(receive);
    send_ = device_of(send);
    receive_ = device_of(receive);
}

Mirror::~Mirror() {
    if (stream_) pccl_sim_stream_destroy(stream_);
    for (const Block &block : blocks_)
        pccl_sim_free(block.allocation);
}

pcclReduceOptions_t Mirror::with_device(const pcclReduceOptions_t *options) {
    static std::atomic<unsigned> calls{0};
    const unsigned kind = calls++;
    pcclReduceOptions_t whole{};
    require(pcclReduceOptionsInit(&whole) == pcclSuccess, "pcclReduceOptionsInit failed");
    if (options) whole = *options;
    whole.reduce_on = kind % 2 == 0 ? pcclReduceOnHost : pcclReduceOnDevice;
    if (kind / 2 % 3 != 0) {
        stream_ = whole.stream = pccl_sim_stream_create();
        ordered_ = whole.stream_ordered = kind / 2 % 3 == 2;
    }
    write();
    return whole;
}

void Mirror::write() {
    for (const Block &block : blocks_) {
        if (!block.device) continue;
        if (stream_)
            pccl_sim_stream_write(stream_, block.device, block.host.address, block.host.bytes, kLate_us);
        else
            require(pccl_sim_write(block.device, block.host.address, block.host.bytes) == 0, "cannot write");
    }
}

void Mirror::die_at(const unsigned char *element) const {
    if (const void *const device = device_of({const_cast<unsigned char *>(element), 1})) pccl_sim_kill_at(device);
}

void Mirror::copy_back() {
    for (const Block &block : blocks_) {
        if (!block.device) continue;
        if (ordered_)
            pccl_sim_stream_read(stream_, block.host.address, block.device, block.host.bytes);
        else
            require(pccl_sim_read(block.host.address, block.device, block.host.bytes) == 0, "cannot read");
    }
    if (ordered_) pccl_sim_stream_wait(stream_);
}

}  // namespace pccl::itest
