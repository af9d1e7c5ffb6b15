// See train/average/host_step.h.
#include "train/average/host_step.h"

#include <algorithm>
#include <array>
#include <atomic>

#include "base/float_mode.h"
#include "base/resources.h"
#include "kernel/copy.h"
#include "kernel/hash.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kStepBlock = 2048;

std::size_t first_overflow(const HostStep &s) {
    std::array<float, kStepBlock> scratch;  // NOLINT(*-member-init)
    for (std::size_t i = 0; i < s.fragment.count; i += kStepBlock) {
        const std::size_t flat = s.fragment.first + i, n = std::min(kStepBlock, s.fragment.count - i);
        const std::size_t first =
            s.rule.first_overflow(s.state.parameters + flat, s.state.momentum ? s.state.momentum + flat : nullptr,
                                  s.average.read(i, n, scratch.data()), s.factors, n);
        if (first != n) return i + first;
    }
    return s.fragment.count;
}

void publish_block(const HostStep &s, std::size_t flat, std::size_t count) {
    const bool past_cache = kernel::exceeds_cache(s.fragment.count * sizeof(float));
    for_each_segment(s.fragment, flat, count, [&](const Segment &part) {
        const Parameter &p = (*s.parameters)[part.parameter];
        const float *const values = s.state.parameters + part.flat;
        if (!past_cache) return store(p.type, values, p.at(part.first), part.count);
        if (p.type == pcclFloat) return kernel::copy_past_cache(p.at(part.first), values, part.count * sizeof(float));
        std::array<std::uint16_t, kStepBlock> narrowed;  // NOLINT(*-member-init)
        store(p.type, values, narrowed.data(), part.count);
        kernel::copy_past_cache(p.at(part.first), narrowed.data(), part.count * sizeof(std::uint16_t));
    });
}

/// Steps the fragment's elements in one chunk of the survey. False: not all new values are small.
bool step_chunk(const HostStep &s, std::size_t chunk, SumOfSquares &moved) {
    const std::size_t begin = std::max(s.fragment.first, chunk * kSurveyChunk);
    const std::size_t end = std::min(s.fragment.first + s.fragment.count, (chunk + 1) * kSurveyChunk);
    std::array<float, kStepBlock> scratch;  // NOLINT(*-member-init)
    // Hashing is bound by the processor, so it fetches the next block from memory meanwhile.
    const bool hashes_blocks = s.state.keeps_survey && end - begin == kSurveyChunk;
    kernel::Checksum of_parameters, of_momentum;
    const auto hash = [&](kernel::Checksum &sum, float *block, bool last, std::vector<std::uint64_t> &list) {
        if (last)
            list[chunk] = sum.finish(block, kStepBlock * sizeof(float));
        else
            sum.add(block, kStepBlock * sizeof(float), nullptr, block + kStepBlock);
    };
    bool small = true;
    std::size_t stored = begin;
    static_assert(DeviceBus::kPiece % kStepBlock == 0);
    for (std::size_t flat = begin; flat < end; flat += kStepBlock) {
        const std::size_t n = std::min(kStepBlock, end - flat);
        float *const p = s.state.parameters + flat, *const v = s.state.momentum ? s.state.momentum + flat : nullptr;
        s.rule.step(p, v, s.average.read(flat - s.fragment.first, n, scratch.data()), s.factors, n, moved);
        if (s.parameters) publish_block(s, flat, n);
        if (const std::size_t made = flat + n - stored; s.bus && (made == DeviceBus::kPiece || flat + n == end)) {
            s.bus->store(s.fragment, stored, made, s.state.parameters + stored);
            stored += made;
        }
        small = small && all_below(p, kSmallMagnitude, n) && (!v || all_below(v, kSmallMagnitude, n));
        if (hashes_blocks) hash(of_parameters, p, flat + n == end, s.state.survey.parameters);
        if (hashes_blocks && v) hash(of_momentum, v, flat + n == end, s.state.survey.momentum);
    }
    if (s.state.keeps_survey && !hashes_blocks) s.state.hash_chunk(chunk);
    return small;
}

}  // namespace

std::size_t HostStep::make(double &squares) const {
    state.take_survey();
    const bool safe = state.keeps_survey && state.survey.small && average.is_small() && OuterRule::is_tame(factors);
    if (const std::size_t overflow = safe ? fragment.count : first_overflow(*this); overflow != fragment.count) return overflow;

    const std::size_t first = fragment.first / kSurveyChunk,
                      chunks = (fragment.first + fragment.count - 1) / kSurveyChunk + 1 - first;
    std::atomic<bool> small{true};
    SumOfSquares moved;  // its additions have one order, so a step that uses it has one thread
    for_each_in_parallel(chunks, rule.measures_moves() ? chunks : kChunksPerThread, [&](std::size_t i) {
        const FloatMode mode;
        if (!step_chunk(*this, first + i, moved)) small = false;
    });
    state.survey.small = small && (state.survey.small || padded(fragment.count) == state.size);
    squares = moved.total();
    return fragment.count;
}

}  // namespace pccl::train
