// The decisions of released masters on one joining trainer, restated from their protocol/precedence.cc and run_memory.cc.
#pragma once

#include <cstdint>
#include <map>

#include "base/lineage.h"

namespace pccl::released {

enum class Join : std::uint8_t { leads, receives, is_refused };
enum class Memory : std::uint8_t { unknown, unfinished, finished, reopened, superseded };

inline Join join_at_6a69657(const StateClaim &joiner, const StateClaim &members) {
    if (joiner.standing != Standing::trained) return Join::receives;
    if (joiner.lineage.id != members.lineage.id) return Join::is_refused;
    const bool is_ahead = joiner.lineage.founding != members.lineage.founding && joiner.outer_steps > members.outer_steps;
    return is_ahead ? Join::leads : Join::receives;
}

/// For states whose inner and outer steps have the same order.
inline Join join_at_272259f(const StateClaim &joiner, const StateClaim &members, Memory run) {
    const bool is_further = joiner.standing != Standing::fresh && joiner.outer_steps > members.outer_steps;
    if (joiner.lineage.id != members.lineage.id) {
        if (is_further && (run == Memory::unfinished || run == Memory::reopened)) return Join::leads;
        if (run == Memory::superseded) return Join::receives;
    } else if (is_further && joiner.standing == Standing::loaded && run == Memory::unfinished) {
        return Join::leads;
    }
    return join_at_6a69657(joiner, members);
}

/// A peer leads with `lineage`, in a group that had `before`.
inline void found_at_272259f(std::map<std::uint32_t, Memory> &runs, std::uint32_t lineage, std::uint32_t before) {
    if (before != lineage) runs[before] = Memory::superseded;
    runs[lineage] = runs[lineage] == Memory::finished ? Memory::reopened : Memory::unfinished;
}

}  // namespace pccl::released
