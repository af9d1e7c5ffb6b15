// Finds the newcomers that the members could admit now.
//
// A newcomer fits if some ring includes it. It is ready if it also has caught up, and can be admitted with its whole island.
// Guarantee: one ring of each group includes its members and all its ready newcomers, as of the last refresh(). Pure. The
// master's thread runs it.
#pragma once

#include <optional>
#include <set>
#include <vector>

#include "protocol/islands.h"
#include "protocol/link_book.h"

namespace pccl::protocol {

class Readiness {
public:
    /// The facts about a member or a newcomer.
    struct Candidate {
        PeerId id;
        GroupId group;
        bool is_member = false;
        bool is_catching_up = false;  ///< The newcomer must not be admitted before it has the state of its group.
    };

    /// `mesh` is LinkLimits::mesh.
    Readiness(const LinkBook &links, const Islands &islands, std::size_t mesh) : links_(links), islands_(islands), mesh_(mesh) {}

    /// Newcomers can be ready now, or not any more. In a large run, thousands of links come up in a second, so the newcomers are
    /// looked at together. It returns whether the caller may wait with refresh() until due().
    bool postpone(Time now, std::size_t peers);
    std::optional<Time> due() const { return due_; }
    /// `peers` must be in ascending order. It returns whether is_any_ready() has changed.
    bool refresh(Time now, const std::vector<Candidate> &peers);
    /// The newcomer has been admitted or removed.
    void forget(PeerId id);

    bool fits(PeerId id) const { return fitting_.contains(id); }
    bool is_ready(PeerId id) const { return ready_.contains(id); }
    /// Returns whether the last refresh() has found a newcomer that is ready.
    bool is_any_ready() const { return is_any_ready_; }

private:
    void fit(Time now, const std::vector<Candidate> &peers, const std::set<PeerId> &absent);
    void fit_some(Time now, const std::vector<PeerId> &members, const std::vector<PeerId> &newcomers);
    void fit_many(Time now, const std::vector<PeerId> &members, std::vector<PeerId> newcomers);

    const LinkBook &links_;
    const Islands &islands_;
    std::size_t mesh_;
    std::set<PeerId> fitting_;
    std::set<PeerId> ready_;
    bool is_any_ready_ = false;
    std::optional<Time> due_;
};

}  // namespace pccl::protocol
