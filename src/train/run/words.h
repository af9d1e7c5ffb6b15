// Small reductions with which the members of a group agree on something. Each ends the same way at all members. All block.
#pragma once

#include <cstdint>
#include <span>
#include <string>

#include "train/run/collectives.h"

namespace pccl::train {

inline constexpr std::size_t kMaxBroadcastBytes = std::size_t{64} << 20U;
/// The largest record of a program that is sent to newcomers. It is this large because a record can contain the best model.
inline constexpr std::size_t kMaxRecordBytes = std::size_t{576} << 20U;

/// All-reduces the words in place. They are unchanged after a failure. A peer that is alone gets pcclTooFewPeers.
Status reduce_words(Collectives &collectives, std::uint64_t tag, std::span<std::uint64_t> words, pcclRedOp_t op);

/// Gives all members the `bytes` of the member that `sends`, or an empty string if they exceed `most`. Fails with
/// pcclRankConnectionLost if a member is lost meanwhile, or if the sender was lost before.
Status broadcast_bytes(Collectives &collectives, std::uint64_t tag, bool sends, std::string &bytes,
                       std::size_t most = kMaxBroadcastBytes);

}  // namespace pccl::train
