// Members that the master has lost, and that may return with a trained state. Pure.
//
// Invariant: the absentees of a group have one lineage, because a group that gets another one forgets them.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "base/time.h"

namespace pccl::protocol {

/// A trainer that has a state of this lineage.
struct Heir {
    PeerId id;
    GroupId group;
    std::uint32_t lineage = 0;
    SocketAddress address;   ///< at which other peers reach it
    std::uint64_t host = 0;  ///< as in wire::Reach
    std::uint16_t port = 0;  ///< as in wire::Reach
};

class Absentees {
public:
    static constexpr std::size_t kMost = 4096;  ///< the oldest make room for further ones

    struct Absentee {
        Heir heir;
        std::optional<Time> until;  ///< empty: it comes from the journal, and its time begins with the next expire()
    };

    void add(const Heir &heir, std::optional<Time> until) {
        if (all_.size() == kMost) all_.erase(all_.begin());
        all_.push_back({heir, until});
    }
    /// Returns whether any absentee was dropped.
    template <class Test> bool drop(Test test) {
        return std::erase_if(all_, [&](const Absentee &absentee) { return test(absentee.heir); }) != 0;
    }
    /// Drops the absentees whose time is over, and returns whether there were any.
    bool expire(Time now, Duration window) {
        for (Absentee &absentee : all_)
            absentee.until = absentee.until.value_or(now + window);
        return std::erase_if(all_, [&](const Absentee &absentee) { return absentee.until <= now; }) != 0;
    }

    const std::vector<Absentee> &all() const { return all_; }
    /// 0: nobody is awaited.
    std::uint32_t lineage_of(GroupId group) const {
        const auto found = std::ranges::find(all_, group, [](const Absentee &absentee) { return absentee.heir.group; });
        return found == all_.end() ? 0 : found->heir.lineage;
    }

private:
    std::vector<Absentee> all_;
};

}  // namespace pccl::protocol
