// See train/state/outer_state.h.
#include "train/state/outer_state.h"

#include <atomic>

#include "base/resources.h"
#include "kernel/hash.h"
#include "train/simd/vector.h"

#include <algorithm>

#include <xxhash.h>

namespace pccl::train {
namespace {

std::size_t buffers(const Buffers &which) {
    return std::size_t{1} + (which.momentum ? 1 : 0) + (which.overlay ? 1 : 0) + (which.overlay_momentum ? 1 : 0) +
           (which.residual ? 1 : 0) + (which.next_residual ? 1 : 0) + (which.base ? 1 : 0) + (which.exchange ? 4 : 0);
}

static_assert(kSurveyChunk * sizeof(float) == kernel::kHashChunkBytes);

std::vector<std::uint64_t> checksums(const float *buffer, std::size_t count) {
    return kernel::chunk_checksums(buffer, buffer ? count * sizeof(float) : 0);
}

}  // namespace

std::size_t OuterState::bytes(const Layout &layout, const Buffers &which) {
    const std::size_t averages = average_floats(layout, which) * (which.in_place ? 1 : 2);
    return (layout.size * buffers(which) + averages + (which.exchange ? 2 * kHeaderFloats : 0)) * sizeof(float);
}

std::size_t OuterState::average_floats(const Layout &layout, const Buffers &which) {
    if (!which.average) return 0;
    return which.one_fragment ? padded(std::ranges::max(layout.fragments, {}, &Fragment::count).count) : layout.size;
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
        one_fragment = which.one_fragment;
        average_size = average_floats(layout, which);
        pseudo_gradient = memory_.take(average_size);
        average = which.in_place ? pseudo_gradient : memory_.take(average_size);
    }
    if (which.overlay) start = memory_.take(size);
    if (which.overlay_momentum) overlay_momentum = memory_.take(size);
    if (which.residual) residual = memory_.take(size);
    if (which.next_residual) next_residual = memory_.take(size);
    if (which.base) base = memory_.take(size);
    if (which.exchange) {
        outgoing = memory_.take(size + kHeaderFloats);
        incoming = memory_.take(size + kHeaderFloats);
        sum = reinterpret_cast<double *>(memory_.take(2 * size));
    }
    return {};
}

std::uint64_t OuterState::digest(const Counters &with) const {
    if (!keeps_survey) return digest_of(with, checksums(parameters, size), checksums(momentum, size));
    take_survey();
    return digest_of(with, survey.parameters, survey.momentum);
}

void OuterState::hash_chunk(std::size_t chunk) const {
    const std::size_t first = chunk * kSurveyChunk, bytes = std::min(kSurveyChunk, size - first) * sizeof(float);
    survey.parameters[chunk] = kernel::checksum(parameters + first, bytes);
    if (momentum) survey.momentum[chunk] = kernel::checksum(momentum + first, bytes);
}

void OuterState::take_survey() const {
    if (!keeps_survey || (!survey.parameters.empty() && (!momentum || !survey.momentum.empty()))) return;
    const std::size_t chunks = (size + kSurveyChunk - 1) / kSurveyChunk;
    survey.parameters.resize(chunks);
    survey.momentum.resize(momentum ? chunks : 0);
    std::atomic<bool> small{true};
    for_each_in_parallel(chunks, kChunksPerThread, [&](std::size_t chunk) {
        hash_chunk(chunk);
        const std::size_t first = chunk * kSurveyChunk, count = std::min(kSurveyChunk, size - first);
        for (const float *buffer : {parameters, momentum}) {
            if (buffer && !all_below(buffer + first, kSmallMagnitude, count)) small = false;
        }
    });
    survey.small = small;
}

std::uint64_t digest_of(const Counters &counters, std::span<const std::uint64_t> parameters,
                        std::span<const std::uint64_t> momentum) {
    std::uint64_t hash = XXH3_64bits(pack(counters).data(), sizeof(PackedCounters));
    hash = XXH3_64bits_withSeed(parameters.data(), parameters.size_bytes(), hash);
    return momentum.empty() ? hash : XXH3_64bits_withSeed(momentum.data(), momentum.size_bytes(), hash);
}

}  // namespace pccl::train
