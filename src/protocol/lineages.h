// The lineages of the groups' states: which members hold them, which lost members may return with one, and how each run has
// ended. It keeps the RunMemory in step with the members. precedence.h has the rules that depend on it.
//
// Invariant: only members are heirs. Pure. The master's
// thread runs it.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "protocol/election.h"
#include "protocol/outbox.h"
#include "protocol/run_memory.h"

namespace pccl::protocol {

/// Says whether a member that is removed may return.
enum class Loss : std::uint8_t {
    for_good,  ///< Its process has ended, or it was refused.
    brief,     ///< It has left without finishing, or its connection was reset.
    cut_off    ///< It has no path, or is stopped.
};

/// The members that train their group's state.
using Heirs = std::map<PeerId, Heir>;

class Lineages {
public:
    Lineages(const MasterOptions &options, Outbox &outbox) : options_(options), outbox_(outbox) {}

    const Heirs &heirs() const { return heirs_; }
    bool is_heir(PeerId id) const { return heirs_.contains(id); }
    bool has_heirs(GroupId group) const;
    const RunMemory &memory() const { return memory_; }

    /// A member that offers another lineage is no heir any more, because another trainer uses its communicator.
    void note_offer(PeerId id, const StateClaim &claim);
    /// A peer is removed. `by_program` is true if its program has chosen to leave.
    void lose(Time now, PeerId id, Loss loss, bool by_program);
    /// The members of the run take the state of the lineage `by`.
    void displace(GroupId group, std::uint32_t lineage, std::uint32_t by) { memory_.displace(group, lineage, by); }

    /// A member at a commit. The lineage of `heir` is not used.
    struct Holder {
        Heir heir;
        const StateClaim *claim = nullptr;
    };
    /// The members have the state of the synchronization that is committed. If that founds the group, it returns the inner step
    /// at which the group begins.
    std::optional<std::uint64_t> commit(GroupId group, const Lineage &agreed, const std::vector<Holder> &members);
    /// Returns whether the journal is out of date. The journal gets a mere step with its next change.
    bool on_reached(PeerId id, const wire::Reached &reached);
    void note_checkpoint(GroupId group, std::uint64_t inner_step) { memory_.saved(group, inner_step); }
    /// A peer has ended its loop. If it has brought the final model of a run, the result has the members that train that run
    /// again from an earlier state. The caller must remove them, and they learn of the end when they return.
    std::vector<PeerId> on_finished(Time now, PeerId id, GroupId group, const wire::Finished &finished);

    /// Ends the waits for absentees whose time is over, and returns whether the journal is out of date.
    bool expire(Time now) { return memory_.absentees.expire(now, longest_wait()); }
    /// Ends the waits for absentees whose process has ended, unless one of `ballots` has their lineage. `has_its_port` says
    /// whether a peer of `ballots` listens where the absentee did. It returns whether the journal is out of date.
    bool drop_ended(GroupId group, const std::vector<Ballot> &ballots, const std::function<bool(const Heir &)> &has_its_port);
    /// Ends all waits for absentees, and returns whether the journal is out of date.
    bool end_wait() {
        return memory_.absentees.drop([](const Heir &) { return true; });
    }
    /// Forgets the runs without members, and returns them.
    std::vector<KnownRun> forget_runs();

    /// Returns why the group is not founded again. It returns "" if the group may be, or has a state.
    std::string awaited_text(Time now, GroupId group) const;
    /// Returns the reason for an election that has failed with kMembersAwaited.
    std::string why_founders_wait(Time now, GroupId group, const std::vector<Ballot> &ballots) const;
    /// Returns the part of the news that is equal for all members of the group.
    RunNews news_of(GroupId group) const;
    /// Returns the facts with which a trainer decides its join.
    RunNews news_for_joining(Time now, GroupId group, bool has_trainers) const;

    /// Fills in the runs and the heirs.
    void add_to(Record &record) const;
    /// Takes over the runs and the heirs. A heir that is no member of the record is awaited.
    void restore(const Record &record);

private:
    Duration longest_wait() const;
    void note_end_of_trainer(GroupId group, bool by_program);
    void log_founding(GroupId group, const StateClaim &state);

    const MasterOptions &options_;
    Outbox &outbox_;
    RunMemory memory_;
    Heirs heirs_;
    std::set<GroupId> abandoned_;  ///< RunNews::is_abandoned describes these groups.
};

}  // namespace pccl::protocol
