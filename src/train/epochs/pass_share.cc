// See train/epochs/pass_share.h.
#include "train/epochs/pass_share.h"

#include <algorithm>

namespace pccl::train {

void PassShare::begin_at(const SampleAccount &account) {
    own = {own.step_batches};
    numbers_.clear();
    extent_ = 0;
    differs_ = false;
    if (account.passes() != 0) numbers_[account.begin()] = account.passes();
}

void PassShare::follow(const SampleAccount &account, std::span<const SampleReport> reports, std::size_t slot) {
    const PassReport &sent = reports[slot].pass;
    const auto contradicts = [&](const SampleReport &other) {
        const std::uint64_t probe = other.pass.probe;
        return probe != 0 && probe != sent.probe && probe >> PassReport::kProbeBits == sent.probe >> PassReport::kProbeBits;
    };
    are_compared_ = are_streams_compared(reports);
    extent_ = account.is_cut() ? account.end() : 0;
    for (const SampleReport &one : reports)
        extent_ = std::max(extent_, one.pass.extent);
    const bool is_short = sent.has_ended && sent.extent < extent_;
    differs_ = are_compared_ && sent.probe != 0 && (is_short || std::ranges::any_of(reports.first(slot), contradicts));
    if (account.passes() != 0 && numbers_.emplace(account.begin(), account.passes()).second) own = {own.step_batches};
}

PassShare::Epoch PassShare::epoch_at(const SampleAccount &account, std::uint64_t index) const {
    if (numbers_.empty()) return {index / account.data().samples, index - index % account.data().samples};
    auto found = numbers_.upper_bound(index);
    if (found == numbers_.begin()) return {found->second - 1, 0};
    --found;
    return {found->second, found->first};
}

/// If the streams need not be equal, a program with a short one fills the pass from its beginning.
std::uint64_t PassShare::limit(const SampleAccount &account) const {
    return own.has_ended && (!account.is_cut() || are_compared_) ? own.extent : UINT64_MAX;
}

/// Each member holds the shards for its next rounds, so the pass outlasts a guess about this round if another one is free.
std::uint64_t PassShare::horizon(const SampleAccount &account) const {
    return own.step_batches == 0 || account.shards().has_free() ? UINT64_MAX : std::max(extent_, own.extent);
}

}  // namespace pccl::train
