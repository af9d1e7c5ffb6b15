// Small reductions with which the members of a group agree on something. Each ends the same way at all members. All block.
#pragma once

#include <cstdint>
#include <span>
#include <string>

#include "train/run/collectives.h"

namespace pccl::train {

/// The limit is this large because the record that a newcomer receives can contain the best model.
inline constexpr std::size_t kMaxBroadcastBytes = std::size_t{576} << 20U;

/// All-reduces the words in place. They are unchanged after a failure. A peer that is alone gets pcclTooFewPeers.
Status reduce_words(Collectives &collectives, std::uint64_t tag, std::span<std::uint64_t> words, pcclRedOp_t op);

/// Gives all members the `bytes` of the member that `sends`. Fails with pcclRankConnectionLost if a member is lost meanwhile,
/// or if the sender was lost before. Fails with pcclInvalidUsage at all members if the bytes exceed kMaxBroadcastBytes.
Status broadcast_bytes(Collectives &collectives, std::uint64_t tag, bool sends, std::string &bytes);

}  // namespace pccl::train
