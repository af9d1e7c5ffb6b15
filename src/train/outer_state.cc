// See train/outer_state.h.
#include "train/outer_state.h"

#include <algorithm>

#include <xxhash.h>

namespace pccl::train {
namespace {

std::size_t buffers(const Buffers &which) {
    return std::size_t{1} + (which.momentum ? 1 : 0) + (which.average ? 2 : 0) + (which.overlay ? 2 : 0) +
           (which.residual ? 1 : 0) + (which.next_residual ? 1 : 0) + (which.left ? 1 : 0) + (which.exchange ? 4 : 0);
}

constexpr std::size_t kDigestChunk = std::size_t{1} << 20U;

std::vector<std::uint64_t> checksums(const float *buffer, std::size_t count) {
    std::vector<std::uint64_t> out;
    const auto *at = reinterpret_cast<const std::byte *>(buffer);
    for (std::size_t left = buffer ? count * sizeof(float) : 0; left != 0;) {
        const std::size_t now = std::min(left, kDigestChunk);
        out.push_back(XXH3_64bits(at, now));
        at += now;
        left -= now;
    }
    return out;
}

}  // namespace

std::size_t OuterState::bytes(const Layout &layout, const Buffers &which) {
    return (layout.size * buffers(which) + (which.exchange ? 2 * kHeaderFloats : 0)) * sizeof(float);
}

Status OuterState::open(const pcclTrainerConfig_t &config, std::string state_file, const Layout &layout, const Buffers &which,
                        device::Place device) {
    const std::size_t needed = bytes(layout, which);
    if (!device.host())
        PCCL_TRY(memory_.allocate_on(device, needed));
    else if (config.state_buffer)
        PCCL_TRY(memory_.use(config.state_buffer, config.state_buffer_bytes, needed));
    else if (!state_file.empty())
        PCCL_TRY(memory_.map(state_file, needed));
    else
        PCCL_TRY(memory_.allocate(needed));
    size = layout.size;
    weighted = config.weighted;
    parameters = memory_.take(size);
    if (which.momentum) momentum = memory_.take(size);
    if (which.average) {
        pseudo_gradient = memory_.take(size);
        average = memory_.take(size);
    }
    if (which.overlay) {
        start = memory_.take(size);
        overlay_momentum = memory_.take(size);
    }
    if (which.residual) residual = memory_.take(size);
    if (which.next_residual) next_residual = memory_.take(size);
    if (which.left) left = memory_.take(size);
    if (which.exchange) {
        outgoing = memory_.take(size + kHeaderFloats);
        incoming = memory_.take(size + kHeaderFloats);
        sum = reinterpret_cast<double *>(memory_.take(2 * size));
    }
    return {};
}

std::uint64_t OuterState::digest() const { return digest_of(counters, checksums(parameters, size), checksums(momentum, size)); }

std::uint64_t digest_of(const Counters &counters, std::span<const std::uint64_t> parameters,
                        std::span<const std::uint64_t> momentum) {
    std::uint64_t hash = XXH3_64bits(&counters, sizeof counters);
    hash = XXH3_64bits_withSeed(parameters.data(), parameters.size_bytes(), hash);
    return momentum.empty() ? hash : XXH3_64bits_withSeed(momentum.data(), momentum.size_bytes(), hash);
}

}  // namespace pccl::train
