// See train/methods/gossip/thaw_exchange.h.
#include "train/methods/gossip/thaw_exchange.h"

#include <algorithm>
#include <xxhash.h>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "train/simd/vector.h"

namespace pccl::train {

void ThawExchange::renew_shape() {
    shape_ = 0;
    for (const Parameter &p : model_.parameters())
        shape_ = XXH3_64bits_withSeed(p.name.data(), p.name.size(), shape_);
}

Status ThawExchange::thaw_all() {
    const std::size_t catalogue = model_.parameters().size() + thawer_.frozen().size();
    return thaw_finite(std::vector(catalogue, static_cast<std::uint64_t>(ThawVote::required)));
}

Status ThawExchange::thaw_wanted() {
    std::vector<std::uint64_t> votes = thawer_.thaw_votes(ThawVote::required, true), theirs(votes.size());
    const std::size_t bytes = theirs.size() * sizeof(std::uint64_t);
    pcclMessageInfo_t info{};
    while (collectives_.point_to_point()->receive(trainer_tags::kThaw, theirs.data(), bytes, 0, info))
        std::ranges::transform(votes, theirs, votes.begin(), std::ranges::max);
    return thaw_finite(votes);
}

/// The outer state must be finite, because a peer returns to it.
Status ThawExchange::thaw_finite(std::span<const std::uint64_t> votes) {
    std::vector<Segment> added;
    PCCL_TRY(thawer_.thaw_here(votes, &added));
    for (const Segment &segment : added) {
        if (first_not_finite(model_.state().parameters + segment.flat, segment.count) == segment.count) continue;
        return invalid("'" + model_.parameters()[segment.parameter].name +
                       "' was frozen, and its first step has made it infinite or not a number. Start this peer again");
    }
    return {};
}

void ThawExchange::send_thawed(const pcclPeerId_t &to) {
    await_thaw_post(0);
    if (thaw_post_) return;
    posted_votes_ = thawer_.thaw_votes(ThawVote::required, false);
    const std::span<const std::byte> bytes = std::as_bytes(std::span(posted_votes_));
    std::uint64_t number = 0;
    if (collectives_.point_to_point()->post(to, trainer_tags::kThaw, bytes.data(), bytes.size(), config_.exchange_wait_ms,
                                            number))
        thaw_post_ = number;
}

void ThawExchange::await_thaw_post(std::uint32_t timeout_ms) {
    while (thaw_post_) {
        if (collectives_.point_to_point()->await_post(*thaw_post_, timeout_ms).code() != pcclTimeout) thaw_post_.reset();
        if (timeout_ms != PCCL_FOREVER) return;
    }
}

}  // namespace pccl::train
