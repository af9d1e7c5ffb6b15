// Rewrites error messages for a group with fixed members, such as a torch.distributed process group. The user's program knows
// these members by rank and host, and not by peer id. This file does no I/O.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "base/ids.h"

namespace pccl::peer {

/// Identifies a member in the terms of the user's program: by its rank and its host.
struct MemberName {
    /// This is the member's global rank in the job, not its rank within the group.
    std::uint32_t rank = 0;
    std::string host;
};
using MemberNames = std::map<PeerId, MemberName>;

/// Returns the error message `text` with peer ids replaced by ranks, for example "peer 3" by "rank 2 (host a)". It also removes
/// operation tags, and advice to call PCCL functions that the user of a process group cannot call. Returns `text` unchanged if
/// `names` is empty.
std::string in_terms_of_ranks(std::string_view text, const MemberNames &names);

}  // namespace pccl::peer
